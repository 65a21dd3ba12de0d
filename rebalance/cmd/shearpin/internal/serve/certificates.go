package serve

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// This file gathers the expiry dates of the managers' and etcd's certificates. Package rebalance
// does the same for engines and agents.

const (
	// handshakeInterval is the time between two checks of the certificates that etcd presents.
	handshakeInterval = 30 * time.Second
	handshakeTimeout  = 5 * time.Second
)

// expiries returns when this manager's certificate chains expire. On the leader, it also covers the
// certificate chains that etcd's members present.
func (m *Manager) expiries() []cluster.CertificateExpiry {
	own, _ := m.checkOwnFiles() // fitness reports the error
	if members := m.etcdCertificates.Load(); members != nil {
		return slices.Concat(own, *members)
	}
	return own
}

// addExpiring adds the certificates that have expired, or soon will, to the status.
func (m *Manager) addExpiring(status *client.Configuration) {
	now, leader := time.Now(), ""
	if survey := m.managers.Load(); survey != nil {
		leader = survey.Leader.Name
	}
	add := func(all []cluster.CertificateExpiry) {
		for _, e := range nearExpiry(all, now) {
			status.Certificates = append(status.Certificates, client.ManagerCertificate{CertificateExpiry: e, Manager: leader})
		}
	}
	own, _ := m.checkOwnFiles() // fitness reports the error
	add(own)
	for _, e := range status.Certificates {
		status.Expiring = append(status.Expiring, e.Key+" "+e.Describe(now))
	}
	if standbys := m.standbyCertificates.Load(); standbys != nil {
		status.Certificates = append(status.Certificates, *standbys...)
	}
	if members := m.etcdCertificates.Load(); members != nil {
		add(*members)
	}
}

func nearExpiry(all []cluster.CertificateExpiry, now time.Time) []cluster.CertificateExpiry {
	return slices.DeleteFunc(slices.Clone(all), func(e cluster.CertificateExpiry) bool { return !e.IsNear(now) })
}

// encodeExpiring returns the text for [etcd.Profile].Expiring.
func encodeExpiring(all []cluster.CertificateExpiry, now time.Time) string {
	near := nearExpiry(all, now)
	if len(near) == 0 {
		return ""
	}
	text, _ := json.Marshal(near) //nolint:errchkjson // certificates only have dates that JSON can express
	return string(text)
}

// expiringOf decodes what the standbys have advertised with [encodeExpiring].
func expiringOf(standbys []etcd.Standby) (all []client.ManagerCertificate) {
	for _, s := range standbys {
		var own []cluster.CertificateExpiry
		if json.Unmarshal([]byte(s.Expiring), &own) != nil {
			continue // nothing expires
		}
		for _, e := range own {
			all = append(all, client.ManagerCertificate{CertificateExpiry: e, Manager: s.Name})
		}
	}
	slices.SortStableFunc(all, func(a, b client.ManagerCertificate) int { return strings.Compare(a.Manager, b.Manager) })
	return all
}

// watchEtcdCertificates keeps m.etcdCertificates up to date. It opens connections of its own. The
// store's connections stay open when etcd's certificates are replaced, so they would keep showing
// the old certificates.
func (m *Manager) watchEtcdCertificates(options etcd.Options) {
	known := map[int]cluster.CertificateExpiry{}
	for {
		for i, endpoint := range options.Endpoints {
			// After a failure, keep the last result for this member. If the member is down,
			// [Manager.watchManagers] reports that.
			if state, err := shakeHands(m.life, endpoint, options); err != nil {
				m.log.Debug("etcd_certificate_not_checked", "endpoint", endpoint, "err", err)
			} else if len(state.VerifiedChains) > 0 {
				known[i] = config.ExpiryOf(fmt.Sprintf("etcd.endpoints[%d].certificate", i), state.VerifiedChains)
			}
		}
		var all []cluster.CertificateExpiry
		for _, i := range slices.Sorted(maps.Keys(known)) {
			all = append(all, known[i])
		}
		m.etcdCertificates.Store(&all)
		if !timing.Sleep(m.life, handshakeInterval) {
			return
		}
	}
}

// shakeHands opens a TLS connection to a member of etcd, and closes it again. The result is empty
// if the endpoint doesn't use TLS.
func shakeHands(ctx context.Context, endpoint string, options etcd.Options) (state tls.ConnectionState, err error) {
	at, err := url.Parse(endpoint)
	if err != nil || at.Scheme != "https" {
		return state, err
	}
	encryption, _, err := options.Secrets()
	if err != nil {
		return state, err
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	socket, err := resolve.System.Dial(ctx, "tcp", at.Host)
	if err != nil {
		return state, err
	}
	encryption.ServerName = at.Hostname()
	conn := tls.Client(socket, encryption)
	defer func() { _ = conn.Close() }() // nothing was sent
	err = conn.HandshakeContext(ctx)
	return conn.ConnectionState(), err
}
