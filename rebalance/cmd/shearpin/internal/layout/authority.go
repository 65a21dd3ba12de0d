package layout

import (
	"bytes"
	"crypto/sha256"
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

	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// The CAs are replaced in three steps: the machines trust both the old and the new CAs, switch to new keys and certificates, and drop the old CAs.
// No step needs the old CAs' keys. The state is kept at these paths in the private folder, so cluster.json doesn't change.
const (
	// replacement is the folder that contains the other paths. It exists from the first step until the last step's script has finished.
	replacement = "replacement"
	// nextCAs has the new CAs with their keys, until the switch moves them into the private folder. Until then, the old CAs issue certificates.
	nextCAs = replacement + "/next"
	// bothCAs and newCAs have the files that machines trust after the first step, and after the last one.
	bothCAs = replacement + "/both"
	newCAs  = replacement + "/new"
	// switched is written when the switch script finishes. It lists the [agentKey] of each host that was left out.
	switched = replacement + "/switched"
)

// authority is one of a cluster's CAs.
type authority struct {
	// folder, inside the private folder, has the CA's key and the certificates that it has issued. file is the name of its certificate on the machines.
	folder, file string
}

func (c *Cluster) authorities() []authority {
	if c.Managers == 1 {
		return []authority{{".", "ca.pem"}}
	}
	return []authority{{".", "ca.pem"}, {"etcd", "etcd-ca.pem"}}
}

// pairs returns the file names of a host's certificates and keys, without extensions.
func (c *Cluster) pairs(h Host) []string {
	all := []string{"agent", "engine"}
	if c.manages(h) {
		all = append(all, "manager", "control")
	}
	if c.hasEtcd(h) {
		all = append(all, "etcd")
	}
	return all
}

// trusted returns the source of a machine's CA file, relative to the private folder. It returns the path in usual unless the CAs are being replaced.
func trusted(privateDir, file, usual string) string {
	if exists(privateDir, replacement) {
		return filepath.Join(bothCAs, file)
	}
	return usual
}

// exists is false only if a file is certainly missing. Any other error surfaces when the file is used.
func exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return !errors.Is(err, fs.ErrNotExist)
}

// Replacing reports whether the CAs of a folder are being replaced.
func Replacing(dir string) bool { return exists(dir, private, replacement) }

// AwaitsSwitch reports whether a folder has new CAs that don't issue its certificates yet.
func AwaitsSwitch(dir string) bool { return exists(dir, private, nextCAs) }

// CheckReplacement fails if the CAs or secrets are being replaced, and the next script would give a machine mismatched files. Call it after
// changing the hosts, and before [Cluster.Write].
func (c *Cluster) CheckReplacement(dir string, renew bool) error {
	privateDir := filepath.Join(dir, private)
	switch {
	case len(c.added) > 0 && exists(privateDir, nextSecrets): // the engines may no longer accept the password that a new host would get
		return errors.New("the secrets are being replaced: run machines replace-secrets to its end before you add a machine")
	case !Replacing(dir):
		return nil
	case renew:
		return errors.New("the CAs are being replaced, which renews all certificates: finish that first")
	case c.Managers > 1 && !exists(privateDir, newCAs, "etcd-ca.pem"):
		return errors.New("the CA is being replaced: finish that before you add managers")
	case exists(privateDir, nextCAs):
		return nil
	}
	left, err := os.ReadFile(filepath.Join(privateDir, switched))
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("the machines are switching to new CAs: run machines replace-ca switch to its end first. --without leaves out a machine that is down")
	} else if err != nil {
		return err
	}
	for _, h := range c.managers() {
		key, err := agentKey(privateDir, h.Name)
		leaves := c.unfinished && slices.ContainsFunc(c.Change.Leaving, func(l Leaving) bool { return l.Key == key })
		if err == nil && !leaves && strings.Contains(string(left), key) { // a new host has no key yet
			return fmt.Errorf("%s has not switched to the new CAs: retire it, or repeat machines replace-ca trust and switch", h.Name)
		}
	}
	return nil
}

// agentKey returns the SHA-256 of a host's agent key, which distinguishes the host from a successor with the same name.
func agentKey(privateDir, name string) (string, error) {
	key, err := os.ReadFile(filepath.Join(privateDir, "agent-"+name+".key"))
	return fmt.Sprintf("%x", sha256.Sum256(key)), err
}

// Trust creates new CAs, unless an earlier call did, and adds them to the files that machines and clients trust.
func (c *Cluster) Trust(dir string) error {
	privateDir := filepath.Join(dir, private)
	if err := c.restoreSecrets(dir); err != nil {
		return err
	}
	if !exists(privateDir, description) {
		if err := write(filepath.Join(privateDir, rebuilt), nil, 0o600); err != nil {
			return err
		}
	}
	if !Replacing(dir) {
		if err := c.makeAuthorities(dir); err != nil {
			return err
		}
	}
	for _, a := range c.authorities() {
		both, err := os.ReadFile(filepath.Join(privateDir, bothCAs, a.file))
		if err != nil {
			return err
		}
		for _, path := range c.copies(dir, a.file) {
			if err := write(path, both, shared); err != nil {
				return err
			}
		}
	}
	return errors.Join(WriteAccess(dir), c.store(privateDir))
}

// folders names the folders that have copies of CAs and secrets.
func (c *Cluster) folders() []string { return append(Names(c.Hosts), prometheusFolder, accessFolder) }

// copies returns the paths of the files with this name in [Cluster.folders].
func (c *Cluster) copies(dir, name string) (paths []string) {
	for _, folder := range c.folders() {
		if exists(dir, folder, name) {
			paths = append(paths, filepath.Join(dir, folder, name))
		}
	}
	return paths
}

// makeAuthorities creates the [replacement] folder atomically, with the new CAs in it.
func (c *Cluster) makeAuthorities(dir string) error {
	privateDir := filepath.Join(dir, private)
	draft := filepath.Join(privateDir, replacement+".new")
	err := errors.Join(os.RemoveAll(draft), atomicfile.MkdirAll(filepath.Join(draft, bothCAs), 0o700), atomicfile.MkdirAll(filepath.Join(draft, newCAs), 0o700))
	if err != nil {
		return err
	}
	for _, a := range c.authorities() {
		old, err := bundle(c.copies(dir, a.file))
		if err != nil {
			return err
		} else if len(old) == 0 {
			return fmt.Errorf("no host's folder in %s has %s: see the runbook \"The private folder is lost\"", dir, a.file)
		}
		if _, err := transport.Issue(filepath.Join(draft, nextCAs, a.folder), transport.Pairs{}); err != nil {
			return err
		}
		fresh, err := os.ReadFile(filepath.Join(draft, nextCAs, a.folder, "ca.pem"))
		if err == nil {
			err = errors.Join(write(filepath.Join(draft, newCAs, a.file), fresh, shared), write(filepath.Join(draft, bothCAs, a.file), append(old, fresh...), shared))
		}
		if err != nil {
			return err
		}
	}
	if err := atomicfile.Rename(filepath.Join(draft, replacement), filepath.Join(privateDir, replacement)); err != nil {
		return err
	}
	return os.Remove(draft)
}

// bundle concatenates the certificates in some files, without duplicates. The files differ if the private folder was lost during a replacement.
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
func (c *Cluster) Expired(dir string) bool {
	return slices.ContainsFunc(c.Hosts, func(h Host) bool {
		return slices.ContainsFunc(c.pairs(h), func(name string) bool {
			pair, err := tls.LoadX509KeyPair(filepath.Join(dir, h.Name, name+".pem"), filepath.Join(dir, h.Name, name+".key"))
			return err == nil && time.Now().After(pair.Leaf.NotAfter)
		})
	})
}

// Switch makes the new CAs the issuers, and gives all hosts new keys and certificates. It deletes the keys of the old CAs. It returns the
// [agentKey] of each host in out.
func (c *Cluster) Switch(dir string, out []Host) (outKeys []string, err error) {
	if AwaitsSwitch(dir) {
		if err := c.install(dir); err != nil {
			return nil, err
		}
	}
	c.Change = nil // the last change's script would copy certificates without their keys
	if err := c.Write(dir, false); err != nil {
		return nil, err
	}
	for _, h := range out {
		key, err := agentKey(filepath.Join(dir, private), h.Name)
		if err != nil {
			return nil, err
		}
		outKeys = append(outKeys, key)
	}
	return outKeys, nil
}

// install deletes the old CAs and all that they have issued, and copies in the new CAs. It removes nextCAs last, so that it can be repeated.
func (c *Cluster) install(dir string) error {
	privateDir := filepath.Join(dir, private)
	for _, a := range c.authorities() {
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
			err = errors.Join(err, copyFile(filepath.Join(privateDir, nextCAs, a.folder, name), filepath.Join(folder, name), 0o600))
		}
		if err != nil {
			return err
		}
	}
	for _, h := range c.Hosts {
		for _, pair := range c.pairs(h) {
			if err := os.RemoveAll(filepath.Join(dir, h.Name, pair+".key")); err != nil {
				return err
			}
		}
		// Make the deletions durable: an old key that reappeared after a power cut would be kept, and not match its new certificate.
		if err := atomicfile.SyncDir(filepath.Join(dir, h.Name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	installed := filepath.Join(privateDir, nextCAs+".old")
	if err := atomicfile.Rename(filepath.Join(privateDir, nextCAs), installed); err != nil {
		return err
	}
	return os.RemoveAll(installed)
}

func copyFile(from, to string, mode fs.FileMode) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return write(to, text, mode)
}
