package config

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// This file contains the information that managers exchange about their configurations.

// RetiredManagersFile is the name of the file that lists the managers that must never become leader
// again, by their peer_tls certificates. It is in the same folder as the manager's configuration
// file.
const RetiredManagersFile = "retired-managers.pem"

// Profile returns what this manager publishes to the other managers, including its own ID and the
// IDs of the managers in [RetiredManagersFile]. The caller has to fill in the Settings field.
func (c *Config) Profile() (profile etcd.Profile) {
	profile.Managers, profile.URLs = len(c.Managers), c.Managers
	if c.PeerTLS != nil {
		if chain := c.certificates(c.PeerTLS.Certificate); len(chain) > 0 {
			profile.ID = managerID(chain[0])
		}
	}
	for _, certificate := range c.certificates(RetiredManagersFile) {
		profile.Retired = append(profile.Retired, managerID(certificate))
	}
	return profile
}

// managerID derives a manager's ID from its certificate. The ID is a hash of the public key, so
// renewing the certificate doesn't change it.
func managerID(certificate *x509.Certificate) string {
	return fmt.Sprintf("%x", sha256.Sum256(certificate.RawSubjectPublicKeyInfo))
}

// retiredManagers warns if [RetiredManagersFile] contains no readable certificate, or lists this
// manager's own key.
func (ck *checker) retiredManagers() {
	profile := ck.c.Profile()
	if _, err := os.Stat(ck.c.Resolve(RetiredManagersFile)); err == nil && len(profile.Retired) == 0 {
		ck.warnf("etcd", "%s is ignored, because no certificate can be read from it", RetiredManagersFile)
	}
	if slices.Contains(profile.Retired, profile.ID) {
		ck.warnf("peer_tls.certificate", "is also in %s: each manager needs a key of its own", RetiredManagersFile)
	}
}

// localKeys are the configuration keys in which managers are allowed to differ. Most of these keys
// either hold one machine's addresses, paths and logins, or only matter when a cluster is created.
// All other keys should have the same value on every manager.
var localKeys = []string{
	"nodes", "buckets", "credentials", "tls", "peer_tls", "store", "etcd", "managers", "control", "log",
	"management.listen", "management.advertise", "management.external", "management.certificate", "management.key",
}

// SharedSettings summarises the settings in which all managers should agree, so that managers can
// compare them. The result is a space-separated list with one KEY=DIGEST entry for each setting.
//
// The digests cover the values that are in effect. Not every setting can be reloaded, so
// SharedSettings needs both the configuration that the manager started with (the receiver) and the
// one that it last reloaded. Pass a [Caller] for each token that the manager currently accepts.
func (c *Config) SharedSettings(latest *Config, callers []Caller) string {
	var tokens []string
	for _, caller := range callers {
		tokens = append(tokens, fmt.Sprintf("%s %s %x", caller.Name, caller.Role, caller.Digest))
	}
	slices.Sort(tokens)
	// Publish only two bytes of the tokens' hash. That is enough to notice that two managers have
	// different tokens, but too little to let a reader confirm a guessed token.
	digests := []string{fmt.Sprintf("control.tokens=%.2x", sha256.Sum256(fmt.Append(nil, tokens)))}
	return strings.Join(append(digests, digestSettings("", reflect.ValueOf(*c), reflect.ValueOf(*latest))...), " ")
}

func digestSettings(path string, started, latest reflect.Value) (digests []string) {
	if started.Kind() != reflect.Struct {
		inForce := started
		if canChange(path) {
			inForce = latest
		}
		text, _ := json.Marshal(inForce.Interface()) //nolint:errchkjson // scalars and lists of them
		return []string{fmt.Sprintf("%s=%.4x", path, sha256.Sum256(text))}
	}
	for i := range started.NumField() {
		if key := started.Type().Field(i).Tag.Get("yaml"); key != "-" && !slices.Contains(localKeys, join(path, key)) {
			digests = append(digests, digestSettings(join(path, key), started.Field(i), latest.Field(i))...)
		}
	}
	return digests
}

// DifferingSettings compares two results of [Config.SharedSettings], and returns the sorted keys
// that differ. It ignores keys that only one manager's release knows.
func DifferingSettings(ours, theirs string) (keys []string) {
	digests := map[string]string{}
	for setting := range strings.FieldsSeq(ours + " " + theirs) {
		key, digest, _ := strings.Cut(setting, "=")
		if first, ok := digests[key]; ok && first != digest {
			keys = append(keys, key)
		}
		digests[key] = digest
	}
	slices.Sort(keys)
	return keys
}
