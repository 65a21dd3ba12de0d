package config

import (
	"crypto/x509"
	"encoding/pem"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/certchain"
)

// Expiries returns the expiry time of each certificate chain that the configuration names. It skips
// files that can't be read.
func (c *Config) Expiries() (all []cluster.CertificateExpiry) {
	if t := c.TLS; t != nil {
		all = append(all, c.sectionExpiries("tls", t.CA, t.Certificate)...)
	}
	if t := c.PeerTLS; t != nil {
		all = append(all, c.sectionExpiries("peer_tls", t.CA, t.Certificate)...)
	}
	if e := c.Etcd; e != nil {
		all = append(all, c.sectionExpiries("etcd", e.CA, e.Certificate)...)
	}
	if t := c.Control.TLS; t != nil {
		all = append(all, c.chainExpiry("control.tls.certificate", t.Certificate, c.knownCAs())...)
	}
	if !c.Management.Disabled && c.Management.Certificate != "" {
		all = append(all, c.chainExpiry("management.certificate", c.Management.Certificate, c.knownCAs())...)
	}
	return all
}

// Expiries is [Config.Expiries] for an agent's file.
func (a *Agent) Expiries() []cluster.CertificateExpiry {
	c := a.commonConfig()
	all := c.Expiries()
	if a.Daemon != nil && a.TLS != nil {
		all = append(all, c.chainExpiry("daemon.certificate", a.Daemon.Certificate, c.certificates(a.TLS.CA))...)
	}
	if t := a.Monitoring.TLS; t != nil {
		all = append(all, c.chainExpiry("monitoring.tls.certificate", t.Certificate, c.knownCAs())...)
	}
	return all
}

// sectionExpiries returns the expiry times of the CA and of the certificate that one section of the
// configuration names, such as the tls section.
//
// If the CA file contains several CAs, only the latest expiry is reported, because the file may
// still contain CAs that have been replaced. This doesn't hide the expiry of an older CA that is
// still in use, because a certificate counts as expiring no later than its CA.
func (c *Config) sectionExpiries(section, caFile, ownFile string) (all []cluster.CertificateExpiry) {
	trusted := c.certificates(caFile)
	if len(trusted) > 0 {
		all = append(all, ExpiryOf(section+".ca", [][]*x509.Certificate{{slices.MaxFunc(trusted, certchain.ByExpiry)}}))
	}
	return append(all, c.chainExpiry(section+".certificate", ownFile, trusted)...)
}

// knownCAs returns the CAs from the configuration sections tls and peer_tls.
//
// A certificate becomes unusable when its CA expires, so the expiry checks need to know the CA.
// These CAs are the best guess for certificates whose CA isn't configured, such as those presented
// to browsers.
func (c *Config) knownCAs() (all []*x509.Certificate) {
	if c.TLS != nil {
		all = c.certificates(c.TLS.CA)
	}
	if c.PeerTLS != nil && (c.TLS == nil || c.PeerTLS.CA != c.TLS.CA) {
		all = append(all, c.certificates(c.PeerTLS.CA)...)
	}
	return all
}

// chainExpiry returns when the certificate in a PEM file expires. It takes the certificate's
// issuers into account, whether they are in the file itself or among the trusted CAs. The result is
// a slice of one element, or nil if the file has no certificate.
//
// The result is labelled with the configuration key that names the file.
func (c *Config) chainExpiry(key, file string, trusted []*x509.Certificate) []cluster.CertificateExpiry {
	presented := c.certificates(file)
	if len(presented) == 0 {
		return nil
	}
	return []cluster.CertificateExpiry{ExpiryOf(key, certchain.Build(presented, trusted))}
}

// ExpiryOf returns when a certificate stops being usable, given the chains that link it to a CA. A
// chain expires as soon as any certificate in it does, and the certificate is usable until its last
// chain expires.
func ExpiryOf(key string, chains [][]*x509.Certificate) cluster.CertificateExpiry {
	first := certchain.FirstToExpire(chains)
	e := cluster.CertificateExpiry{Key: key, At: first.NotAfter, Issued: first.NotBefore, Fingerprint: certchain.Fingerprint(first)}
	if first != chains[0][0] {
		e.CA = certchain.Name(first.Subject)
	}
	return e
}

// certificates returns the certificates in a PEM file. [Config.CheckFiles] reports
// files that can't be used.
func (c *Config) certificates(name string) (all []*x509.Certificate) {
	if name == "" {
		return nil
	}
	rest, err := boundedfile.Read(c.Resolve(name), maxFile)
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

func (ck *checker) expiries(all []cluster.CertificateExpiry) {
	for _, e := range all {
		if now := time.Now(); e.IsNear(now) {
			ck.warnf(e.Key, "%s", e.Describe(now))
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
type ExpiryMetric func() []cluster.CertificateExpiry

var (
	expiryMetric = prometheus.NewDesc("shearpin_certificate_expiry_timestamp_seconds",
		"When the first certificate expires in the chain under a key of the configuration.", []string{"key"}, nil)
	warningMetric = prometheus.NewDesc("shearpin_certificate_warning_timestamp_seconds",
		"When it is time to renew the chain under a key of the configuration.", []string{"key"}, nil)
)

// Describe implements [prometheus.Collector].
func (ExpiryMetric) Describe(to chan<- *prometheus.Desc) {
	to <- expiryMetric
	to <- warningMetric
}

// Collect implements [prometheus.Collector].
func (m ExpiryMetric) Collect(to chan<- prometheus.Metric) {
	for _, e := range m() {
		to <- prometheus.MustNewConstMetric(expiryMetric, prometheus.GaugeValue, float64(e.At.Unix()), e.Key)
		to <- prometheus.MustNewConstMetric(warningMetric, prometheus.GaugeValue, float64(e.WarningTime().Unix()), e.Key)
	}
}
