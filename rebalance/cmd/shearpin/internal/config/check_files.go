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
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// CheckFiles reads everything that the configuration names: passwords, tokens, certificates, the
// store. It also checks the manager's permissions to write. All errors are returned together, as
// [Errors]. The warnings are about settings that work, but are probably not intended. Nothing is
// changed, and a running manager is not disturbed.
func (c *Config) CheckFiles() (warnings Errors, err error) {
	ck := &checker{c: c}
	ck.password()
	ck.checkEncryption()
	ck.checkIdentity(transport.Manager)
	if !c.Management.Disabled {
		ck.certificate("management", c.Management.Certificate, c.Management.Key)
	}
	ck.checkTokens()
	if t := c.Control.TLS; t != nil {
		ck.certificate("control.tls", t.Certificate, t.Key)
		ck.hostNames(t.Certificate)
	}
	if c.Etcd != nil {
		ck.etcdFiles()
	} else {
		ck.store()
	}
	if ck.socketFolder() {
		ck.socketFile("control.socket", c.Resolve(c.Control.Socket))
	}
	ck.bucketNames()
	ck.checkSizes()
	ck.warnOfSuspectSettings()
	ck.warnings = append(ck.warnings, c.AutoFailoverWarnings()...)
	ck.expiries(ck.c.Expiries())
	ck.managerStart()
	return ck.result()
}

func (ck *checker) password() {
	from := ck.c.Credentials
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
		ck.warnf(field, "is safer in a file of its own or in a variable: use password_file or password_env")
	}
	if login, err := ck.c.login(); ck.noError(field, err) && strings.TrimSpace(login.Password) != login.Password {
		ck.warnf(field, "the password begins or ends with a space, which may be a mistake")
	}
	switch {
	case from.PasswordFile != "":
		ck.checkSecretFile(field, from.PasswordFile)
	case from.Password != "":
		ck.checkSecretFile(field, filepath.Base(ck.c.Path))
	}
}

// bucketNames warns about configured buckets whose names or directories aren't allowed for new
// buckets. This is only a warning, because the bucket may exist already.
func (ck *checker) bucketNames() {
	for i, b := range ck.c.Buckets {
		if err := kv.CheckBucketName(b.Name); err != nil && b.Name != "" {
			ck.warnf(fmt.Sprintf("buckets[%d].name", i), "%v, unless the bucket exists", err)
		}
		if err := settings.CheckNewDirectory(b.Directory); err != nil {
			ck.warnf(fmt.Sprintf("buckets[%d].directory", i), "%v; this is only allowed if the bucket exists", err)
		}
	}
}

// checkSizes warns about quotas, disk sizes and rates that are so small that the operator has
// probably forgotten the unit.
func (ck *checker) checkSizes() {
	for i, b := range ck.c.Buckets {
		if b.Quota > 0 && b.Quota < MinQuota {
			ck.warnf(fmt.Sprintf("buckets[%d].quota", i),
				"is %d bytes, too small to create the bucket: write %[1]dMiB, for example", b.Quota)
		}
	}
	for i, n := range ck.c.Nodes {
		if n.Disk > 0 && n.Disk < 1<<20 {
			ck.warnf(fmt.Sprintf("nodes[%d].disk", i),
				"is %d bytes, so rebalances are refused for lack of space: write %[1]dGiB, for example", n.Disk)
		}
	}
	if rate := ck.c.Throttle.BytesPerSecond; rate > 0 && rate < 1<<10 {
		ck.warnf("throttle.bytes_per_second", "is %d bytes per second, so rebalances hardly move: write %[1]dMiB/s, for example", rate)
	}
}

// checkSecretFile warns if everybody can read a file.
func (ck *checker) checkSecretFile(field, path string) {
	if info, err := os.Stat(ck.c.Resolve(path)); err == nil && info.Mode().Perm()&0o007 != 0 {
		ck.warnf(field, "everybody can read %s (mode %04o); chmod 600 it", path, info.Mode().Perm())
	}
}

// checkEncryption checks the files for connections to nodes, and between managers and agents.
func (ck *checker) checkEncryption() {
	if t := ck.c.TLS; t != nil {
		ck.authority("tls.ca", t.CA)
		ck.certificate("tls", t.Certificate, t.Key)
	}
	if t := ck.c.PeerTLS; t != nil {
		ck.authority("peer_tls.ca", t.CA)
		ck.certificate("peer_tls", t.Certificate, t.Key)
	}
}

// checkIdentity checks that the peer_tls certificate was issued to the given manager or agent, by a
// trusted CA. It ignores unreadable files, which another check reports.
func (ck *checker) checkIdentity(id transport.Identity) {
	if peers, err := ck.c.peerTLS(nil); peers != nil && err == nil {
		ck.noError("peer_tls.certificate", id.Check(peers))
	}
}

// checkReadable reports whether the file at path can be opened, and records a
// validation error if not.
func (ck *checker) checkReadable(field, path string) bool {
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
	return ck.noError(field, err)
}

func (ck *checker) authority(field, path string) {
	if path = ck.c.Resolve(path); path != "" && ck.checkReadable(field, path) {
		_, err := kv.NewTLSFiles(kv.TLSPaths{CA: path}, nil)
		ck.noError(field, err)
	}
}

func (ck *checker) certificate(section, certificate, key string) {
	if certificate == "" || key == "" {
		return
	}
	paths := kv.TLSPaths{Certificate: ck.c.Resolve(certificate), Key: ck.c.Resolve(key)}
	if hasCertificate, hasKey := ck.checkReadable(section+".certificate",
		paths.Certificate), ck.checkReadable(section+".key", paths.Key); !hasCertificate || !hasKey {
		return
	}
	ck.checkSecretFile(section+".key", key)
	if _, err := kv.NewTLSFiles(paths, nil); err != nil {
		ck.errorf(section+".certificate", "does not work with key %s: %v", key, err)
	}
}

// checkTokens checks the files that the control API's TCP listener needs.
func (ck *checker) checkTokens() {
	c, missing := ck.c, len(ck.errors)
	for i, t := range c.Control.AllTokens() {
		field := "control.token_file"
		if c.Control.TokenFile == "" {
			field = fmt.Sprintf("control.tokens[%d].file", i)
		} else if i > 0 {
			field = fmt.Sprintf("control.tokens[%d].file", i-1)
		}
		if _, err := c.readToken(t); t.File != "" && err != nil {
			ck.errorf(field, "%v", errors.Unwrap(err))
		}
	}
	if len(ck.errors) > missing {
		return
	}
	var twice interface{ Unwrap() []error }
	if _, err := c.Callers(); errors.As(err, &twice) {
		for _, one := range twice.Unwrap() {
			ck.errorf("control.tokens", "%v", errors.Unwrap(one))
		}
	}
}

func (ck *checker) store() {
	path := ck.c.Resolve(ck.c.Store)
	if !ck.checkWritable("store", ck.c.Store) {
		return
	}
	kept, err := store.ReadFile(path)
	if err == nil && !ck.c.invalid {
		err = nodes.CheckOwner(context.Background(), kept, ck.c.Name, ck.c.nodes())
	}
	if err == nil {
		ck.newNames(kept)
	}
	switch {
	case errors.Is(err, store.ErrNoCopy): // only this check needs a temporary copy of the store
		ck.warnf("store", "was not checked: %v", err)
	case errors.Is(err, fs.ErrNotExist):
		ck.warnf("store", "%s does not exist; the manager will begin with an empty store", path)
		ck.newNames(store.NewMemory())
	case err != nil:
		ck.errorf("store", "%s", strings.TrimPrefix(err.Error(), "store: "))
	}
}

// newNames records a validation error for each configured node that the manager would refuse to add
// or change, because of its name or another of its texts. What is already stored isn't checked.
func (ck *checker) newNames(kept store.Store) {
	doc, _, err := catalog.NewMembers(rebalance.Config{Store: kept}).Read(context.Background())
	if !ck.noError("store", err) {
		return
	}
	for i, n := range ck.c.nodes() {
		var stored rebalance.Node
		if at, err := doc.Known(n.Name); err == nil {
			stored = doc.Members[at].Node
		}
		missing, changed := doc.Diff([]rebalance.Node{n}, true)
		if err := settings.CheckNodeTexts(stored, n); err != nil && len(missing)+len(changed) > 0 {
			ck.errorf(fmt.Sprintf("nodes[%d].name", i), "%v", err)
		}
	}
}

// checkWritable checks that a file can be written, or created. It ignores an empty name, which is
// reported elsewhere.
func (ck *checker) checkWritable(field, name string) bool {
	path := ck.c.Resolve(name)
	info, err := os.Stat(path)
	switch {
	case name == "":
	case errors.Is(err, fs.ErrNotExist):
		return ck.checkFolder(field, path)
	case err != nil:
		ck.errorf(field, "%v", err)
	case !info.Mode().IsRegular():
		ck.errorf(field, "%s is not a regular file", path)
	case checkWritable(path) != nil:
		ck.errorf(field, "%s cannot be written by this user", path)
	default:
		return true
	}
	return false
}

// checkFolder checks that a file can be created at path.
func (ck *checker) checkFolder(field, path string) bool {
	folder := filepath.Dir(path)
	info, err := os.Stat(folder)
	switch {
	case err != nil:
		ck.errorf(field, "%v", err)
	case !info.IsDir():
		ck.errorf(field, "%s is not a folder", folder)
	case checkWritable(folder) != nil:
		ck.errorf(field, "this user cannot create files in %s", folder)
	default:
		return true
	}
	return false
}

// maxSocketFolder is the longest path of a folder in which the manager can create a socket, in
// bytes: Linux allows 107 bytes for a socket's path, and the control socket is first created under
// a temporary name of up to 15 bytes.
const maxSocketFolder = 92

// socketFolder reports whether the path of the control socket's folder is short enough.
func (ck *checker) socketFolder() bool {
	folder := filepath.Dir(ck.c.Resolve(ck.c.Control.Socket))
	if len(folder) > maxSocketFolder {
		ck.errorf("control.socket", "the path of its folder has %d characters; systems allow at most %d", len(folder), maxSocketFolder)
	}
	return len(folder) <= maxSocketFolder
}

// socketFile checks that a socket can be created at path. An empty path is ignored.
func (ck *checker) socketFile(field, path string) {
	if path == "" {
		return
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() != fs.ModeSocket {
		ck.errorf(field, "%s exists and is not a socket", path)
		return
	}
	ck.checkFolder(field, path)
}
