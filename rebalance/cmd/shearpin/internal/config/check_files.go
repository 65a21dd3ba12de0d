package config

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/store"
)

// CheckFiles reads everything that the configuration names: passwords, tokens, certificates, the store. It also checks
// the manager's permissions to write. All mistakes are returned together, as [Errors]. The warnings are about settings that work,
// but are probably not intended. Nothing is changed, and a running manager is not disturbed.
func (c *Config) CheckFiles() (warnings Errors, err error) {
	k := &checker{c: c}
	k.password()
	k.encryption()
	k.identity(transport.Manager)
	if !c.Management.Disabled {
		k.certificate("management", c.Management.Certificate, c.Management.Key)
	}
	k.tokens()
	if t := c.Control.TLS; t != nil {
		k.certificate("control.tls", t.Certificate, t.Key)
		k.hostNames(t.Certificate)
	}
	if c.Etcd != nil {
		k.etcdFiles()
	} else {
		k.store()
	}
	if k.socketFolder() {
		k.socketFile("control.socket", c.Resolve(c.Control.Socket))
	}
	k.bucketNames()
	k.sizes()
	k.likelyMistakes()
	k.warnings = append(k.warnings, c.AutoFailoverWarnings()...)
	k.expiries(k.c.Expiries())
	k.managerStart()
	return k.result()
}

func (k *checker) password() {
	from := k.c.Credentials
	if from == nil {
		return
	}
	field := "credentials.password"
	switch {
	case from.PasswordFile != "":
		field += "_file"
	case from.PasswordEnv != "":
		field += "_env"
	case from.Password != "":
		k.warnf(field, "is safer in a file of its own or in a variable: use password_file or password_env")
	}
	if login, err := k.c.login(); k.noError(field, err) && strings.TrimSpace(login.Password) != login.Password {
		k.warnf(field, "the password begins or ends with a space, which may be a mistake")
	}
	switch {
	case from.PasswordFile != "":
		k.secret(field, from.PasswordFile)
	case from.Password != "":
		k.secret(field, filepath.Base(k.c.Path))
	}
}

// bucketNames warns of names with which a bucket can't be created. Such a bucket may exist, on embedded nodes of earlier releases.
func (k *checker) bucketNames() {
	for i, b := range k.c.Buckets {
		if err := kv.CheckBucketName(b.Name); err != nil && b.Name != "" {
			k.warnf(fmt.Sprintf("buckets[%d].name", i), "%v, unless the bucket exists", err)
		}
	}
}

// sizes warns of numbers whose unit was forgotten.
func (k *checker) sizes() {
	for i, b := range k.c.Buckets {
		if b.Quota > 0 && b.Quota < MinQuota {
			k.warnf(fmt.Sprintf("buckets[%d].quota", i), "is %d bytes, too small to create the bucket: write %[1]dMiB, for example", b.Quota)
		}
	}
	for i, n := range k.c.Nodes {
		if n.Disk > 0 && n.Disk < 1<<20 {
			k.warnf(fmt.Sprintf("nodes[%d].disk", i), "is %d bytes, so rebalances are refused for lack of space: write %[1]dGiB, for example", n.Disk)
		}
	}
	if rate := k.c.Throttle.BytesPerSecond; rate > 0 && rate < 1<<10 {
		k.warnf("throttle.bytes_per_second", "is %d bytes per second, so rebalances hardly move: write %[1]dMiB/s, for example", rate)
	}
}

// secret warns if everybody can read a file.
func (k *checker) secret(field, path string) {
	if info, err := os.Stat(k.c.Resolve(path)); err == nil && info.Mode().Perm()&0o007 != 0 {
		k.warnf(field, "everybody can read %s (mode %04o); chmod 600 it", path, info.Mode().Perm())
	}
}

// encryption checks the files for connections to nodes, and between managers and agents.
func (k *checker) encryption() {
	if t := k.c.TLS; t != nil {
		k.authority("tls.ca", t.CA)
		k.certificate("tls", t.Certificate, t.Key)
	}
	if t := k.c.PeerTLS; t != nil {
		k.authority("peer_tls.ca", t.CA)
		k.certificate("peer_tls", t.Certificate, t.Key)
	}
}

// identity checks the subject of the peer certificate. It ignores unreadable files, which are reported elsewhere.
func (k *checker) identity(id transport.Identity) {
	if peers, err := k.c.peers(nil); peers != nil && err == nil {
		k.noError("peer_tls.certificate", id.Check(peers))
	}
}

// readable reports whether a file can be opened, and records why not.
func (k *checker) readable(field, path string) bool {
	info, err := os.Stat(path)
	if err == nil && !info.Mode().IsRegular() { // opening a FIFO or a device could block for ever
		err = fmt.Errorf("%s is not a regular file", path)
	}
	if err == nil {
		var file *os.File
		if file, err = os.Open(path); err == nil {
			_ = file.Close() // opened for reading only
		}
	}
	return k.noError(field, err)
}

func (k *checker) authority(field, path string) {
	if path = k.c.Resolve(path); path != "" && k.readable(field, path) {
		_, err := kv.NewTLSFiles(kv.TLSPaths{CA: path}, nil)
		k.noError(field, err)
	}
}

func (k *checker) certificate(section, certificate, key string) {
	if certificate == "" || key == "" {
		return
	}
	paths := kv.TLSPaths{Certificate: k.c.Resolve(certificate), Key: k.c.Resolve(key)}
	if hasCertificate, hasKey := k.readable(section+".certificate", paths.Certificate), k.readable(section+".key", paths.Key); !hasCertificate || !hasKey {
		return
	}
	k.secret(section+".key", key)
	if _, err := kv.NewTLSFiles(paths, nil); err != nil {
		k.errorf(section+".certificate", "does not work with key %s: %v", key, err)
	}
}

// tokens checks the files that the control API's TCP listener needs.
func (k *checker) tokens() {
	c, missing := k.c, len(k.errors)
	for i, t := range c.Control.AllTokens() {
		field := "control.token_file"
		if c.Control.TokenFile == "" {
			field = fmt.Sprintf("control.tokens[%d].file", i)
		} else if i > 0 {
			field = fmt.Sprintf("control.tokens[%d].file", i-1)
		}
		if _, err := c.readToken(t); t.File != "" && err != nil {
			k.errorf(field, "%v", errors.Unwrap(err))
		}
	}
	if len(k.errors) > missing {
		return
	}
	var twice interface{ Unwrap() []error }
	if _, err := c.Callers(); errors.As(err, &twice) {
		for _, one := range twice.Unwrap() {
			k.errorf("control.tokens", "%v", errors.Unwrap(one))
		}
	}
}

func (k *checker) store() {
	path := k.c.Resolve(k.c.Store)
	if !k.writable("store", k.c.Store) {
		return
	}
	kept, err := store.ReadFile(path)
	if err == nil && !k.c.invalid {
		err = nodes.CheckOwner(context.Background(), kept, k.c.Name, k.c.nodes())
	}
	if err == nil {
		k.newNames(kept)
	}
	switch {
	case errors.Is(err, store.ErrNoCopy): // only this check needs a temporary copy of the store
		k.warnf("store", "was not checked: %v", err)
	case errors.Is(err, fs.ErrNotExist):
		k.warnf("store", "%s does not exist; the manager will begin with an empty store", path)
		k.newNames(store.NewMemory())
	case err != nil:
		k.errorf("store", "%s", strings.TrimPrefix(err.Error(), "store: "))
	}
}

// newNames refuses the names that the manager would refuse. It accepts any name for a node that the store already has.
func (k *checker) newNames(kept store.Store) {
	doc, _, err := catalog.NewMembers(rebalance.Config{Store: kept}).Read(context.Background())
	if !k.noError("store", err) {
		return
	}
	for i, n := range k.c.nodes() {
		missing, _ := doc.Diff([]rebalance.Node{n}, true)
		if err := catalog.CheckNewName(n.Name); err != nil && len(missing) > 0 {
			k.errorf(fmt.Sprintf("nodes[%d].name", i), "%v", err)
		}
	}
}

// writable checks that a file can be written, or created. It ignores an empty name, which is reported elsewhere.
func (k *checker) writable(field, name string) bool {
	path := k.c.Resolve(name)
	info, err := os.Stat(path)
	switch {
	case name == "":
	case errors.Is(err, fs.ErrNotExist):
		return k.folder(field, path)
	case err != nil:
		k.errorf(field, "%v", err)
	case !info.Mode().IsRegular():
		k.errorf(field, "%s is not a regular file", path)
	case checkWritable(path) != nil:
		k.errorf(field, "%s cannot be written by this user", path)
	default:
		return true
	}
	return false
}

// folder checks that a file can be created at path.
func (k *checker) folder(field, path string) bool {
	folder := filepath.Dir(path)
	info, err := os.Stat(folder)
	switch {
	case err != nil:
		k.errorf(field, "%v", err)
	case !info.IsDir():
		k.errorf(field, "%s is not a folder", folder)
	case checkWritable(folder) != nil:
		k.errorf(field, "this user cannot create files in %s", folder)
	default:
		return true
	}
	return false
}

// maxSocketFolder is the longest path of a folder in which the manager can create a socket, in bytes: Linux allows 107 for a
// socket's path, and the control socket is first created under a temporary name of up to 15.
const maxSocketFolder = 92

// socketFolder reports whether the path of the control socket's folder is short enough.
func (k *checker) socketFolder() bool {
	folder := filepath.Dir(k.c.Resolve(k.c.Control.Socket))
	if len(folder) > maxSocketFolder {
		k.errorf("control.socket", "the path of its folder has %d characters; systems allow at most %d", len(folder), maxSocketFolder)
	}
	return len(folder) <= maxSocketFolder
}

// socketFile checks that a socket can be created at a path, unless that is empty.
func (k *checker) socketFile(field, path string) {
	if path == "" {
		return
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() != fs.ModeSocket {
		k.errorf(field, "%s exists and is not a socket", path)
		return
	}
	k.folder(field, path)
}
