// Package authority keeps a cluster's CAs in its private folder: it issues the machines'
// certificates, and replaces the CAs.
package authority

import (
	"crypto/tls"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

// valid is the lifetime of most certificates. The control API's certificate, which browsers see,
// has the shorter lifetime validInBrowsers, because Apple's systems refuse certificates that are
// valid for more than 825 days.
const (
	valid           = 5 * 365 * 24 * time.Hour
	validInBrowsers = 820 * 24 * time.Hour
)

// Issue creates the machines' certificates. Those for etcd come from a separate CA, because etcd
// grants access to anyone who has a certificate from the CA that it trusts.
func Issue(c *layout.Cluster, privateDir string, renew bool) error {
	own := transport.Pairs{Servers: map[string][]string{}, Valid: valid, Renew: renew}
	control := transport.Pairs{
		Servers: map[string][]string{}, Valid: validInBrowsers, Renew: renew || (c.IsUnfinished() && c.Change.ChangesManagers()),
	}
	etcd := transport.Pairs{Servers: map[string][]string{}, Mutual: true, Valid: valid, Renew: renew}
	for _, h := range c.Hosts {
		own.Agents, own.Servers["engine-"+h.Name] = append(own.Agents, h.Name), c.AllAddresses(h)
	}
	for _, h := range c.ManagerHosts() { // all managers share one control certificate, so that a command that trusts one trusts all
		own.Managers, control.Servers["control"] = append(own.Managers, h.Name), append(control.Servers["control"], c.AllAddresses(h)...)
		etcd.Servers["etcd-"+h.Name] = c.AllAddresses(h)
	}
	_, err := transport.Issue(privateDir, own)
	if err == nil {
		_, err = transport.Issue(privateDir, control)
	}
	if err == nil && c.Managers > 1 {
		_, err = transport.Issue(filepath.Join(privateDir, "etcd"), etcd)
	}
	return err
}

// CutShort returns the expiry time of the cluster's CA. It also reports whether that would cut a
// new certificate's life short, because the CA has less time left than certificates are normally
// issued for.
func CutShort(dir string) (end time.Time, short bool, err error) {
	ca, err := tls.LoadX509KeyPair(filepath.Join(dir, layout.Private, "ca.pem"), filepath.Join(dir, layout.Private, "ca.key"))
	if err != nil {
		return end, false, err
	}
	return ca.Leaf.NotAfter, time.Until(ca.Leaf.NotAfter) < valid, nil
}
