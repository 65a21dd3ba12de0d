package config

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
)

// Expiry is the expiry date of a certificate that the configuration refers to.
type Expiry struct {
	Key string
	At  time.Time
}

// expiryWarning is how long before its expiry a certificate causes a warning.
const expiryWarning = 14 * 24 * time.Hour

// Warning is empty unless the certificate has expired, or soon will.
func (e Expiry) Warning() string {
	switch left := time.Until(e.At); {
	case left < 0:
		return fmt.Sprintf("has expired on %s", e.At.Format(time.DateOnly))
	case left < expiryWarning:
		return fmt.Sprintf("expires on %s", e.At.Format(time.DateOnly))
	}
	return ""
}

// Expiries returns the expiry dates of all certificates that the configuration names, including CA
// certificates. It skips files that can't be read.
func (c *Config) Expiries() (all []Expiry) {
	add := func(section, authorities, own string) {
		var last time.Time // an authority that is being replaced stays in the file for a while
		for _, authority := range c.certificates(authorities) {
			if authority.NotAfter.After(last) {
				last = authority.NotAfter
			}
		}
		if !last.IsZero() {
			all = append(all, Expiry{section + ".ca", last})
		}
		all = append(all, c.leafExpiry(section+".certificate", own)...)
	}
	if t := c.TLS; t != nil {
		add("tls", t.CA, t.Certificate)
	}
	if t := c.PeerTLS; t != nil {
		add("peer_tls", t.CA, t.Certificate)
	}
	if e := c.Etcd; e != nil {
		add("etcd", e.CA, e.Certificate)
	}
	if t := c.Control.TLS; t != nil {
		add("control.tls", "", t.Certificate)
	}
	if !c.Management.Disabled {
		add("management", "", c.Management.Certificate)
	}
	return all
}

// Expiries is [Config.Expiries] for an agent's file.
func (a *Agent) Expiries() []Expiry {
	all := a.commonConfig().Expiries()
	if a.Daemon != nil {
		all = append(all, a.commonConfig().leafExpiry("daemon.certificate", a.Daemon.Certificate)...)
	}
	if t := a.Monitoring.TLS; t != nil {
		all = append(all, a.commonConfig().leafExpiry("monitoring.tls.certificate", t.Certificate)...)
	}
	return all
}

// leafExpiry returns the expiry of the first certificate in a file, or nothing if there is none.
func (c *Config) leafExpiry(key, file string) []Expiry {
	if chain := c.certificates(file); len(chain) > 0 {
		return []Expiry{{key, chain[0].NotAfter}}
	}
	return nil
}

// certificates returns the certificates in a PEM file. [Config.CheckFiles] reports
// files that can't be used.
func (c *Config) certificates(name string) (all []*x509.Certificate) {
	if name == "" {
		return nil
	}
	rest, err := textfile.Bytes(c.Resolve(name), maxFile)
	if err == nil {
		rest, err = textfile.Decode(rest)
	}
	for err == nil {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil { // the file may have a key too
			all = append(all, certificate)
		}
	}
	return all
}

func (ck *checker) expiries(all []Expiry) {
	for _, e := range all {
		if warning := e.Warning(); warning != "" {
			ck.warnf(e.Key, "%s", warning)
		}
	}
}

// hostNames warns if the control API's certificate lists no host name or address, because commands
// and browsers would refuse it.
func (ck *checker) hostNames(name string) {
	if chain := ck.c.certificates(name); len(chain) > 0 && len(chain[0].DNSNames)+len(chain[0].IPAddresses) == 0 {
		ck.warnf("control.tls.certificate", "has no host name or address in its subjectAltName, so commands and browsers refuse it")
	}
}

// ExpiryMetric is a [prometheus.Collector] for the certificates of a manager or an agent.
type ExpiryMetric func() []Expiry

var expiryMetric = prometheus.NewDesc("shearpin_certificate_expiry_timestamp_seconds",
	"When the certificate under a key of the configuration expires.", []string{"key"}, nil)

// Describe implements [prometheus.Collector].
func (ExpiryMetric) Describe(to chan<- *prometheus.Desc) { to <- expiryMetric }

// Collect implements [prometheus.Collector].
func (m ExpiryMetric) Collect(to chan<- prometheus.Metric) {
	for _, e := range m() {
		to <- prometheus.MustNewConstMetric(expiryMetric, prometheus.GaugeValue, float64(e.At.Unix()), e.Key)
	}
}
