package authority

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// authority is one of a cluster's CAs.
type authority struct {
	// The field folder is the directory that holds the CA's key and the certificates that the CA
	// has issued, relative to the private folder. The field file is the name under which the CA's
	// own certificate is installed on the machines.
	folder, file string
}

func authorities(c *layout.Cluster) []authority {
	if c.Managers == 1 {
		return []authority{{".", "ca.pem"}}
	}
	return []authority{{".", "ca.pem"}, {"etcd", "etcd-ca.pem"}}
}

// Trusted returns the path of the CA certificates that machines should currently trust, relative to
// privateDir. Outside a CA replacement, it returns the given usual path. During one, it returns a
// path in [layout.BothCAs], whose files contain both the old and the new CAs.
func Trusted(privateDir, file, usual string) string {
	if layout.Exists(privateDir, layout.Replacement) {
		return filepath.Join(layout.BothCAs, file)
	}
	return usual
}

// CheckReplacement returns an error if the current command can't run because a replacement of the
// CAs, or of the password and tokens, is still unfinished. The command could otherwise give one
// machine a password or certificates that the other machines don't accept.
//
// Call it after updating the hosts in c, but before folder.Write.
func CheckReplacement(c *layout.Cluster, dir string, renew bool) error {
	privateDir := filepath.Join(dir, layout.Private)
	switch {
	case len(c.Request.Added) > 0 && layout.Exists(privateDir, layout.NextSecrets):
		// A new host would get the old password, which the engines may no longer accept.
		return errors.New("the secrets are being replaced: run machines replace-secrets to its end before you add a machine")
	case !layout.Replacing(dir):
		return nil
	case renew:
		return errors.New("the CAs are being replaced, which renews all certificates: finish that first")
	case c.Managers > 1 && !layout.Exists(privateDir, layout.NewCAs, "etcd-ca.pem"):
		return errors.New("the CA is being replaced: finish that before you add managers")
	case layout.Exists(privateDir, layout.NextCAs):
		return nil
	}
	left, err := os.ReadFile(filepath.Join(privateDir, layout.Switched))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the machines are switching to new CAs: " +
			"run machines replace-ca switch to its end first. --without leaves out a machine that is down")
	} else if err != nil {
		return err
	}
	for _, h := range c.ManagerHosts() {
		key, err := layout.AgentKey(privateDir, h.Name)
		leaves := c.IsUnfinished() && slices.ContainsFunc(c.Change.Leaving, func(l layout.Leaving) bool { return l.Key == key })
		if err == nil && !leaves && strings.Contains(string(left), key) { // a new host has no key yet
			return fmt.Errorf("%s has not switched to the new CAs: retire it, or repeat machines replace-ca trust and switch", h.Name)
		}
	}
	return nil
}

// Trust begins a CA replacement in the operator's folder. It creates the new CAs, unless an earlier
// call has done so. It then overwrites the CA files for machines and clients with versions that
// contain both the old and the new CAs.
func Trust(c *layout.Cluster, dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	if !layout.Replacing(dir) {
		if err := makeAuthorities(c, dir); err != nil {
			return err
		}
	}
	for _, a := range authorities(c) {
		both, err := os.ReadFile(filepath.Join(privateDir, layout.BothCAs, a.file))
		if err != nil {
			return err
		}
		for _, path := range copies(c, dir, a.file) {
			if err := layout.WriteFile(path, both, layout.SharedMode); err != nil {
				return err
			}
		}
	}
	return nil
}

// copies returns the paths of all existing copies of a shared file, such as a CA certificate. Each
// of the [layout.Cluster.Folders] in dir may have its own copy.
func copies(c *layout.Cluster, dir, name string) (paths []string) {
	for _, folder := range c.Folders() {
		if layout.Exists(dir, folder, name) {
			paths = append(paths, filepath.Join(dir, folder, name))
		}
	}
	return paths
}

// makeAuthorities creates the [layout.Replacement] folder atomically, with the new CAs in it.
func makeAuthorities(c *layout.Cluster, dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	draft := filepath.Join(privateDir, layout.Replacement+".new")
	err := errors.Join(os.RemoveAll(draft), atomicfile.MkdirAll(filepath.Join(draft, layout.BothCAs), 0o700),
		atomicfile.MkdirAll(filepath.Join(draft, layout.NewCAs), 0o700))
	if err != nil {
		return err
	}
	for _, a := range authorities(c) {
		old, err := bundle(copies(c, dir, a.file))
		if err != nil {
			return err
		} else if len(old) == 0 {
			return fmt.Errorf("no host's folder in %s has %s: see the runbook \"The private folder is lost\"", dir, a.file)
		}
		if _, err := transport.Issue(filepath.Join(draft, layout.NextCAs, a.folder), transport.Pairs{}); err != nil {
			return err
		}
		fresh, err := os.ReadFile(filepath.Join(draft, layout.NextCAs, a.folder, "ca.pem"))
		if err == nil {
			err = errors.Join(layout.WriteFile(filepath.Join(draft, layout.NewCAs, a.file), fresh, layout.SharedMode),
				layout.WriteFile(filepath.Join(draft, layout.BothCAs, a.file), append(old, fresh...), layout.SharedMode))
		}
		if err != nil {
			return err
		}
	}
	if err := atomicfile.Rename(filepath.Join(draft, layout.Replacement), filepath.Join(privateDir, layout.Replacement)); err != nil {
		return err
	}
	return os.Remove(draft)
}

// bundle merges several copies of a CA file into one, in which each certificate appears once. The
// copies are normally identical, but an abandoned CA replacement can leave different CAs in
// different hosts' folders.
func bundle(paths []string) (all []byte, err error) {
	for _, path := range paths {
		rest, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
			if text := pem.EncodeToMemory(block); block.Type == "CERTIFICATE" && !bytes.Contains(all, text) {
				all = append(all, text...)
			}
		}
	}
	return all, nil
}

// Expired reports whether a certificate that the machines use has expired.
func Expired(c *layout.Cluster, dir string) bool {
	return slices.ContainsFunc(c.Hosts, func(h layout.Host) bool {
		return slices.ContainsFunc(c.KeyPairs(h), func(name string) bool {
			pair, err := tls.LoadX509KeyPair(filepath.Join(dir, h.Name, name+".pem"), filepath.Join(dir, h.Name, name+".key"))
			return err == nil && time.Now().After(pair.Leaf.NotAfter)
		})
	})
}

// Install puts the new CAs from [layout.NextCAs] into use. It copies them over the old CAs in
// [layout.Private], and deletes the certificates that the old CAs have issued.
//
// Install removes NextCAs last, so that an interrupted call can be repeated.
func Install(c *layout.Cluster, dir string) error {
	privateDir := filepath.Join(dir, layout.Private)
	for _, a := range authorities(c) {
		folder := filepath.Join(privateDir, a.folder)
		if err := atomicfile.MkdirAll(folder, 0o700); err != nil {
			return err
		}
		files, err := os.ReadDir(folder)
		for _, file := range files {
			if ending := filepath.Ext(file.Name()); ending == ".pem" || ending == ".key" {
				err = errors.Join(err, os.Remove(filepath.Join(folder, file.Name())))
			}
		}
		for _, name := range []string{"ca.key", "ca.pem"} {
			err = errors.Join(err,
				layout.CopyFile(filepath.Join(privateDir, layout.NextCAs, a.folder, name), filepath.Join(folder, name), 0o600))
		}
		if err != nil {
			return err
		}
	}
	for _, h := range c.Hosts {
		for _, pair := range c.KeyPairs(h) {
			if err := os.RemoveAll(filepath.Join(dir, h.Name, pair+".key")); err != nil {
				return err
			}
		}
		// Make the deletions durable. folder.Write never overwrites a host's key file. So if an old
		// key reappeared after a power cut, it would stay in place next to a new certificate that
		// it doesn't match.
		if err := atomicfile.SyncDir(filepath.Join(dir, h.Name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	installed := filepath.Join(privateDir, layout.NextCAs+".old")
	if err := atomicfile.Rename(filepath.Join(privateDir, layout.NextCAs), installed); err != nil {
		return err
	}
	return os.RemoveAll(installed)
}

// ReplaceEtcd replaces etcd's CA at once, without a period in which both the old and the new CA are
// trusted. Any etcd member that still has a certificate from the old CA is thus locked out. The new
// CA is generated in the draft folder, and then copied into the private folder.
func ReplaceEtcd(privateDir, draft string) error {
	if _, err := transport.Issue(draft, transport.Pairs{}); err != nil {
		return err
	}
	var errs []error
	for _, name := range []string{"etcd/ca.key", "etcd/ca.pem", layout.NextCAs + "/etcd/ca.key", layout.NextCAs +
		"/etcd/ca.pem", layout.BothCAs + "/etcd-ca.pem", layout.NewCAs + "/etcd-ca.pem"} {
		if info, err := os.Stat(filepath.Join(privateDir, name)); err == nil { // most only exist while the CAs are being replaced
			errs = append(errs,
				layout.CopyFile(filepath.Join(draft, "ca"+filepath.Ext(name)), filepath.Join(privateDir, name), info.Mode()))
		}
	}
	return errors.Join(append(errs, os.Remove(filepath.Join(draft, "ca.key")))...)
}
