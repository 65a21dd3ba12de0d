// Package folder maintains the operator's folder, which contains the configurations, certificates
// and secrets of each machine. It can undo a command's changes, and catch up with other operators'
// changes. It never contacts a machine.
package folder

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/prometheus"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// clearRetired deletes the keys of retired hosts and moves their folders away, so that a new host
// with the same name gets new keys.
//
// To survive interruptions, it saves cluster.json both before and after clearing each host:
//
//   - The first save records that the host is retired. Without it, cluster.json could end up
//     listing an active host that has no keys.
//   - The second save records that the keys are gone. Without it, a later call could delete the
//     keys of a new host with the same name.
func clearRetired(c *layout.Cluster, dir string) error {
	if c.Change == nil {
		return nil
	}
	privateDir := filepath.Join(dir, layout.Private)
	for i, l := range c.Change.Leaving {
		if l.Cleared {
			continue
		}
		if err := errors.Join(c.Store(privateDir), atomicfile.MkdirAll(filepath.Join(privateDir, layout.Retired), 0o700)); err != nil {
			return err
		}
		errs := []error{
			atomicfile.Rename(filepath.Join(dir, l.Name), filepath.Join(privateDir, layout.Retired, fmt.Sprintf("%s.%.8s", l.Name, l.Key))),
		}
		for _, kind := range []string{"agent-", "engine-", "manager-", "etcd/etcd-"} {
			errs = append(errs, os.Remove(filepath.Join(privateDir, kind+l.Name+".pem")),
				os.Remove(filepath.Join(privateDir, kind+l.Name+".key")))
		}
		if err := errors.Join(slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, fs.ErrNotExist) })...); err != nil {
			return err
		}
		c.Change.Leaving[i].Cleared = true
		if err := c.Store(privateDir); err != nil {
			return err
		}
	}
	return nil
}

// Write creates the files that are missing in a folder. In existing configurations, which the
// operator may have edited, it only updates the lists of machines. With renew, it replaces all
// certificates with new ones for the same keys.
func Write(c *layout.Cluster, dir string, renew bool) error {
	if err := c.Check(); err != nil {
		return err
	}
	if err := c.CheckIntact(dir); err != nil {
		return err
	}
	if err := clearRetired(c, dir); err != nil {
		return err
	}
	if err := rekey(c, dir); err != nil {
		return err
	}
	privateDir := filepath.Join(dir, layout.Private)
	if err := authority.Issue(c, privateDir, renew); err != nil {
		return err
	}
	for _, secret := range layout.Secrets {
		if err := layout.WriteNew(filepath.Join(privateDir, secret), []byte(rand.Text()+"\n"), 0o600); err != nil {
			return err
		}
	}
	for _, h := range c.Hosts {
		if err := writeHost(c, filepath.Join(dir, h.Name), privateDir, h); err != nil {
			return err
		}
	}
	if err := errors.Join(prometheus.Write(c, dir, privateDir), WriteAccess(dir)); err != nil {
		return err
	}
	if err := relist(c, dir); err != nil {
		return err
	}
	return c.Store(privateDir) // last, so that a call that has failed can be repeated
}

// WriteAccess writes the files of [layout.Access], which an old folder may lack.
func WriteAccess(dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	return errors.Join(atomicfile.MkdirAll(filepath.Join(dir, layout.AccessFolder), 0o700),
		layout.CopyFile(filepath.Join(privateDir, authority.Trusted(privateDir, "ca.pem", "ca.pem")), layout.Access(dir, "ca.pem"), 0o644),
		layout.CopyFile(filepath.Join(privateDir, "admin.token"), layout.Access(dir, "admin.token"), 0o600))
}

// relist updates the lists of machines in the managers' configurations.
func relist(c *layout.Cluster, dir string) error {
	nodes, managers := c.ChangedLists()
	if len(nodes) == 0 && !managers {
		return nil
	}
	for _, h := range c.ManagerHosts() {
		files := []string{"cluster.yaml"}
		if c.HasEtcd(h) {
			files = append(files, "etcd.yaml")
		}
		for _, name := range files {
			fresh, err := configs.Render(c, name, h)
			if err == nil {
				err = configs.Relist(filepath.Join(dir, h.Name, name), fresh, nodes, managers)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func writeHost(c *layout.Cluster, dir, privateDir string, h layout.Host) error {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	pair := func(name, source string) map[string]string {
		return map[string]string{name + ".pem": source + ".pem", name + ".key": source + ".key"}
	}
	copies, configurations := map[string]string{
		"ca.pem": authority.Trusted(privateDir, "ca.pem", "ca.pem"), "password": "password", layout.ReadToken: layout.ReadToken,
	}, []string{"agent.yaml"}
	maps.Copy(copies, pair("agent", "agent-"+h.Name))
	maps.Copy(copies, pair("engine", "engine-"+h.Name))
	if c.HasManager(h) {
		copies["admin.token"], configurations = "admin.token", append(configurations, "cluster.yaml")
		maps.Copy(copies, pair("manager", "manager-"+h.Name))
		maps.Copy(copies, pair("control", "control"))
	}
	if c.HasEtcd(h) {
		copies["etcd-ca.pem"], configurations = authority.Trusted(privateDir,
			"etcd-ca.pem", "etcd/ca.pem"), append(configurations, "etcd.yaml")
		maps.Copy(copies, pair("etcd", "etcd/etcd-"+h.Name))
	}
	for _, name := range configurations { // first, because agent.yaml is what marks a host's folder
		text, err := configs.Render(c, name, h)
		if err == nil {
			err = layout.WriteNew(filepath.Join(dir, name), text, layout.SharedMode)
		}
		if err != nil {
			return err
		}
	}
	for name, source := range copies {
		put := layout.WriteNew // the operator may have changed a secret
		if strings.HasSuffix(name, ".pem") {
			put = layout.WriteFile
		}
		text, err := os.ReadFile(filepath.Join(privateDir, source))
		if err == nil {
			err = put(filepath.Join(dir, name), text, layout.SharedMode)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ProtectTokens makes the managers' token files unreadable to other users. A copy of the folder may
// have lost its file permissions, and commands refuse a world-readable token.
func ProtectTokens(c *layout.Cluster, dir string) (err error) {
	for _, h := range c.ManagerHosts() {
		token := filepath.Join(dir, h.Name, "admin.token")
		if info, statErr := os.Stat(token); statErr == nil && info.Mode()&0o007 != 0 {
			err = errors.Join(err, os.Chmod(token, layout.SharedMode))
		}
	}
	return err
}
