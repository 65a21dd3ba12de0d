package layout

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

const (
	// PrometheusFolder is the subfolder with everything that Prometheus needs. The underscore keeps
	// it from clashing with the subfolders that are named after hosts.
	PrometheusFolder = "_prometheus"
	// ReadToken lets Prometheus read the metrics of managers and agents.
	ReadToken = "read.token"
	// SoleMember is the name of a subfolder of [Private]. It holds the configuration files for the
	// phase of a [Recovery] in which etcd has only one member.
	SoleMember = "alone"
)

// AccessFolder is the subfolder of the operator's folder with the files that clients and operators
// need to reach the cluster. Its path never changes, whereas a host's subfolder goes away when that
// host is retired.
const AccessFolder = "_access"

// Access returns the path of a file in the [AccessFolder], such as ca.pem or admin.token.
func Access(dir, name string) string { return filepath.Join(dir, AccessFolder, name) }

// SharedMode is the mode of a machine's files. They are group-readable, because the services' group
// owns them in /etc/shearpin.
const SharedMode = 0o640

// WriteNew writes a file unless it already exists.
func WriteNew(path string, text []byte, mode fs.FileMode) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return WriteFile(path, text, mode)
}

// WriteFile writes a file atomically. It ignores the umask, because it also edits files in
// /etc/shearpin, which the services must be able to read.
func WriteFile(path string, text []byte, mode fs.FileMode) error {
	return atomicfile.Replace(path, text, mode, atomicfile.IgnoreUmask)
}

// The CAs are replaced in three steps:
//
//  1. Trust: the machines trust the new CAs as well as the old ones.
//  2. Switch: the machines get new keys, and certificates from the new CAs.
//  3. Drop: the machines stop trusting the old CAs.
//
// No step needs the private keys of the old CAs. The progress of a replacement is recorded in the
// following paths, relative to the private folder, rather than in cluster.json.
const (
	// Replacement is the folder that holds the state of a CA replacement. It is created by the
	// first step, and deleted when the last step has finished on the machines.
	Replacement = "replacement"
	// NextCAs holds the new CAs and their keys until the second step of a CA replacement
	// ("switch"), which moves them into the private folder in place of the old CAs. Until then, the
	// old CAs still issue all certificates.
	NextCAs = Replacement + "/next"
	// BothCAs and NewCAs are folders with CA files to install on the machines. The files in BothCAs
	// contain the old and the new CAs, and are installed by the first step of a CA replacement
	// ("trust"). Those in NewCAs contain only the new CAs, and are installed by the last step
	// ("drop").
	BothCAs = Replacement + "/both"
	NewCAs  = Replacement + "/new"
	// Switched is a file that is written when the second step of a CA replacement ("switch") has
	// finished on the machines. It identifies the hosts that didn't get new certificates, because
	// the operator skipped them with --without. Each is listed by its [AgentKey].
	Switched = Replacement + "/switched"
)

// KeyPairs returns the file names of a host's certificates and keys, without extensions.
func (c *Cluster) KeyPairs(h Host) []string {
	all := []string{"agent", "engine"}
	if c.HasManager(h) {
		all = append(all, "manager", "control")
	}
	if c.HasEtcd(h) {
		all = append(all, "etcd")
	}
	return all
}

// Exists reports whether a file exists. It only returns false if the file is certainly missing. Any
// other error surfaces when the file is used.
func Exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return !errors.Is(err, fs.ErrNotExist)
}

// Replacing reports whether the CAs of a folder are being replaced.
func Replacing(dir string) bool { return Exists(dir, Private, Replacement) }

// AwaitsSwitch reports whether dir contains new CAs that have been created but aren't in use yet:
// see [NextCAs].
func AwaitsSwitch(dir string) bool { return Exists(dir, Private, NextCAs) }

// AgentKey returns the SHA-256 of a host's agent key, which distinguishes the host from a successor
// with the same name.
func AgentKey(privateDir, name string) (string, error) {
	key, err := os.ReadFile(filepath.Join(privateDir, "agent-"+name+".key"))
	return fmt.Sprintf("%x", sha256.Sum256(key)), err
}

// Folders returns the names of the folders that contain copies of CAs and secrets.
func (c *Cluster) Folders() []string { return append(Names(c.Hosts), PrometheusFolder, AccessFolder) }

// CopyFile copies a file atomically.
func CopyFile(from, to string, mode fs.FileMode) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return WriteFile(to, text, mode)
}

// ProgressFolder is the subfolder of the private folder that records how far an unfinished rolling
// restart or upgrade has got. It has a marker file for each stage that a host has reached, and a
// file "command" with the command line that continues the work.
const ProgressFolder = "rolling"

// Progress returns the path of the [ProgressFolder] in dir, which records how far an unfinished
// rolling restart or upgrade has got.
func Progress(dir string) string { return filepath.Join(dir, Private, ProgressFolder) }

// NextSecrets is the subfolder of the private folder that holds a newly generated password and
// tokens, until they have been installed on the machines.
const NextSecrets = "secrets"

// Secrets are the files with the engines' password and the tokens.
var Secrets = []string{"password", "admin.token", ReadToken}
