package config

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Etcd is the store that several managers share. One of them is the leader, and the others are
// standbys.
type Etcd struct {
	// Endpoints are the URLs of the etcd members. Prefix is the prefix of all of this
	// cluster's keys.
	Endpoints   []string `yaml:"endpoints"`
	Prefix      string   `yaml:"prefix"`
	CA          string   `yaml:"ca"`
	Certificate string   `yaml:"certificate"`
	Key         string   `yaml:"key"`
	// User logs in with the password in PasswordFile. Without a user, the client certificate
	// authenticates the manager.
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"`
}

// Format shows only where the store is.
func (e Etcd) Format(f fmt.State, _ rune) { fmt.Fprint(f, e.Endpoints, e.Prefix) }

func (ck *checker) etcd() {
	e := ck.c.Etcd
	if ck.c.Store != "" {
		ck.errorf("store", "cannot be combined with etcd, which replaces it")
	}
	if len(e.Endpoints) == 0 {
		ck.errorf("etcd.endpoints", "is missing: the URLs of etcd's members")
	}
	for i, endpoint := range e.Endpoints {
		field := fmt.Sprintf("etcd.endpoints[%d]", i)
		if u := ck.checkURL(field, endpoint); u != nil && u.Scheme == "http" && e.User != "" && !loopback.Is(u.Host) {
			ck.errorf(field, "%q sends the password unencrypted: use https", endpoint)
		}
	}
	if !strings.HasPrefix(e.Prefix, "/") || strings.HasSuffix(e.Prefix, "/") {
		ck.errorf("etcd.prefix", "%q must begin with / and not end with it, such as /shearpin/prod", e.Prefix)
	}
	if (e.Certificate == "") != (e.Key == "") {
		ck.errorf("etcd", "needs both certificate and key, or neither")
	}
	if (e.User == "") != (e.PasswordFile == "") {
		ck.errorf("etcd", "needs both user and password_file, or neither")
	}
	for i, n := range ck.c.Nodes {
		if n.Agent == "" {
			ck.errorf(fmt.Sprintf("nodes[%d].agent", i), "is missing: with etcd every node needs an agent")
		}
	}
}

// checkManagers checks the list of the managers' URLs. Commands send their token to these URLs, so
// plain http to another machine is refused unless control.anywhere is set.
func (ck *checker) checkManagers() {
	c := ck.c.Control
	if len(ck.c.Managers) > 0 && c.Listen == "" {
		ck.errorf("managers", "needs control.listen with a token, so that commands can reach the managers")
	}
	for i, at := range ck.c.Managers {
		field := fmt.Sprintf("managers[%d]", i)
		if u := ck.checkURL(field, at); u != nil && u.Scheme == "http" && !c.Anywhere && !loopback.Is(u.Host) {
			ck.errorf(field, "%q sends the token unencrypted: use https, or set control.anywhere: true", at)
		}
	}
}

// checkURL parses the URL of a server. If the URL is invalid, it records a validation error and
// returns nil.
func (ck *checker) checkURL(field, text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") ||
		AddrProblem(u.Host) != "" || *u != (url.URL{Scheme: u.Scheme, Host: u.Host}) {
		ck.errorf(field, "%q must be https://HOST:PORT or http://HOST:PORT", text)
		return nil
	}
	return u
}

func (ck *checker) etcdFiles() {
	e := ck.c.Etcd
	if plain := slices.DeleteFunc(slices.Clone(e.Endpoints), encrypted); len(plain) > 0 && len(plain) < len(e.Endpoints) {
		ck.warnf("etcd.endpoints", "mixes http and https: the store is sent unencrypted to %s", strings.Join(plain, ", "))
	}
	ck.retiredManagers()
	ck.authority("etcd.ca", e.CA)
	ck.certificate("etcd", e.Certificate, e.Key)
	if e.PasswordFile == "" {
		return
	}
	_, err := ReadSecret(ck.c.Resolve(e.PasswordFile))
	ck.noError("etcd.password_file", err)
	ck.checkSecretFile("etcd.password_file", e.PasswordFile)
}

// EtcdOptions converts the etcd section of the configuration to etcd.Options. It reads the password
// and the certificates at once, so that it can report errors. They are also read again for each new
// connection.
func (c *Config) EtcdOptions(log *slog.Logger) (etcd.Options, error) {
	e := c.Etcd
	host, err := os.Hostname()
	out := etcd.Options{
		Endpoints: e.Endpoints, Prefix: e.Prefix, User: e.User, Name: fmt.Sprintf("%s (pid %d)", host, os.Getpid()), Log: log,
	}
	out.Profile = c.Profile
	var files *kv.TLSFiles
	if err == nil && slices.ContainsFunc(e.Endpoints, encrypted) {
		files, err = kv.NewTLSFiles(kv.TLSPaths{CA: c.Resolve(e.CA), Certificate: c.Resolve(e.Certificate), Key: c.Resolve(e.Key)}, log)
	}
	out.Secrets = func() (config *tls.Config, password string, err error) {
		if e.PasswordFile != "" {
			password, err = ReadSecret(c.Resolve(e.PasswordFile))
		}
		if err == nil && files != nil {
			config, err = files.Config()
		}
		return config, password, err
	}
	if err == nil {
		_, _, err = out.Secrets()
	}
	if err != nil {
		err = fmt.Errorf("%s: etcd: %w", c.Path, err)
	}
	return out, err
}

func encrypted(endpoint string) bool { return strings.HasPrefix(endpoint, "https:") }
