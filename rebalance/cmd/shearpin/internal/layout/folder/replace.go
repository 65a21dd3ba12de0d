package folder

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// Trust prepares the operator's folder for the first step of a CA replacement, in which the
// machines come to trust the new CAs. If the private subfolder has been lost, Trust rebuilds it.
func Trust(c *layout.Cluster, dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	if err := restoreSecrets(c, dir); err != nil {
		return err
	}
	if !layout.Exists(privateDir, layout.Description) {
		if err := layout.WriteFile(filepath.Join(privateDir, layout.Rebuilt), nil, 0o600); err != nil {
			return err
		}
	}
	if err := authority.Trust(c, dir); err != nil {
		return err
	}
	return errors.Join(WriteAccess(dir), c.Store(privateDir))
}

// Switch prepares the operator's folder for the second step of a CA replacement. It replaces the
// old CAs and their keys with the new ones, and issues new keys and certificates for all hosts.
//
// The caller passes the hosts that this step will skip. Switch returns their [layout.AgentKey]
// values, which the plan uses to record that these hosts haven't switched.
func Switch(c *layout.Cluster, dir string, out []layout.Host) (outKeys []string, err error) {
	if layout.AwaitsSwitch(dir) {
		if err := authority.Install(c, dir); err != nil {
			return nil, err
		}
	}
	c.Change = nil // the last change's script would copy certificates without their keys
	if err := Write(c, dir, false); err != nil {
		return nil, err
	}
	for _, h := range out {
		key, err := layout.AgentKey(filepath.Join(dir, layout.Private), h.Name)
		if err != nil {
			return nil, err
		}
		outKeys = append(outKeys, key)
	}
	return outKeys, nil
}

// rekey generates a new engine password and a new CA for etcd in the operator's folder, so that a
// [layout.Recovery] locks out the lost machines. It only does so once per recovery.
//
// It also deletes the old password and etcd keys from the remaining hosts' subfolders, so that
// [Write] creates new ones.
func rekey(c *layout.Cluster, dir string) error {
	if c.Change == nil || c.Change.Recovery == nil || c.Change.Recovery.Rekeyed {
		return nil
	}
	privateDir := filepath.Join(dir, layout.Private)
	draft := filepath.Join(privateDir, layout.SoleMember)
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	if err := authority.ReplaceEtcd(privateDir, draft); err != nil {
		return err
	}
	errs := []error{layout.WriteFile(filepath.Join(privateDir, "password"), []byte(rand.Text()+"\n"),
		0o600), os.RemoveAll(filepath.Join(privateDir, layout.NextSecrets, "password"))}
	var stale []string
	for _, name := range layout.Names(c.Hosts) {
		stale = append(stale, name+"/password", name+"/etcd.key",
			layout.Private+"/etcd/etcd-"+name+".pem", layout.Private+"/etcd/etcd-"+name+".key")
	}
	for _, name := range stale {
		errs = append(errs, os.RemoveAll(filepath.Join(dir, name)))
	}
	single := *c
	single.Hosts = c.Hosts[:1]
	for _, name := range []string{"cluster.yaml", "etcd.yaml"} {
		text, err := configs.Render(&single, name, c.Hosts[0])
		errs = append(errs, err, layout.WriteFile(filepath.Join(draft, name), text, layout.SharedMode))
	}
	c.Change.Recovery.Rekeyed = true // Write only stores this if it succeeds
	return errors.Join(errs...)
}

// NewSecrets generates a new password and tokens, or keeps those of an unfinished earlier call.
func NewSecrets(c *layout.Cluster, dir string) error {
	next := filepath.Join(dir, layout.Private, layout.NextSecrets)
	if err := errors.Join(c.CheckIntact(dir), atomicfile.MkdirAll(next, 0o700)); err != nil {
		return err
	}
	for _, name := range layout.Secrets {
		if err := layout.WriteNew(filepath.Join(next, name), []byte(rand.Text()+"\n"), layout.SharedMode); err != nil {
			return err
		}
	}
	return WriteAccess(dir)
}

// restoreSecrets copies any secrets that the private folder lacks from the first manager's folder.
// It is not an error if the token for Prometheus is missing there too, because not every cluster
// has that token.
func restoreSecrets(c *layout.Cluster, dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	if err := atomicfile.MkdirAll(privateDir, 0o700); err != nil {
		return err
	}
	for _, name := range layout.Secrets {
		from := filepath.Join(dir, c.Hosts[0].Name, name)
		if layout.Exists(privateDir, name) || (name == layout.ReadToken && !layout.Exists(from)) {
			continue
		}
		if err := layout.CopyFile(from, filepath.Join(privateDir, name), 0o600); err != nil {
			return err
		}
	}
	return nil
}
