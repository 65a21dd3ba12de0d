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

// Etcd is the store that several managers share. One of them is the leader, and the others are standbys.
type Etcd struct {
	// Endpoints are the URLs of its members. Prefix starts all keys of this cluster.
	Endpoints   []string `yaml:"endpoints"`
	Prefix      string   `yaml:"prefix"`
	CA          string   `yaml:"ca"`
	Certificate string   `yaml:"certificate"`
	Key         string   `yaml:"key"`
	// User logs in with the password in PasswordFile. Without a user, the client certificate authenticates the manager.
	User         string `yaml:"user"`
	PasswordFile string `yaml:"password_file"`
}

// Format shows only where the store is.
func (e Etcd) Format(f fmt.State, _ rune) { fmt.Fprint(f, e.Endpoints, e.Prefix) }

func (k *checker) etcd() {
	e := k.c.Etcd
	if k.c.Store != "" {
		k.errorf("store", "cannot be combined with etcd, which replaces it")
	}
	if len(e.Endpoints) == 0 {
		k.errorf("etcd.endpoints", "is missing: the URLs of etcd's members")
	}
	for i, endpoint := range e.Endpoints {
		field := fmt.Sprintf("etcd.endpoints[%d]", i)
		if u := k.url(field, endpoint); u != nil && u.Scheme == "http" && e.User != "" && !loopback.Is(u.Host) {
			k.errorf(field, "%q sends the password unencrypted: use https", endpoint)
		}
	}
	if !strings.HasPrefix(e.Prefix, "/") || strings.HasSuffix(e.Prefix, "/") {
		k.errorf("etcd.prefix", "%q must begin with / and not end with it, such as /shearpin/prod", e.Prefix)
	}
	if (e.Certificate == "") != (e.Key == "") {
		k.errorf("etcd", "needs both certificate and key, or neither")
	}
	if (e.User == "") != (e.PasswordFile == "") {
		k.errorf("etcd", "needs both user and password_file, or neither")
	}
	for i, n := range k.c.Nodes {
		if n.Agent == "" {
			k.errorf(fmt.Sprintf("nodes[%d].agent", i), "is missing: with etcd every node needs an agent")
		}
	}
}

// managers checks the managers' URLs, to which commands send their token.
func (k *checker) managers() {
	c := k.c.Control
	if len(k.c.Managers) > 0 && c.Listen == "" {
		k.errorf("managers", "needs control.listen with a token, so that commands can reach the managers")
	}
	for i, at := range k.c.Managers {
		field := fmt.Sprintf("managers[%d]", i)
		if u := k.url(field, at); u != nil && u.Scheme == "http" && !c.Anywhere && !loopback.Is(u.Host) {
			k.errorf(field, "%q sends the token unencrypted: use https, or set control.anywhere: true", at)
		}
	}
}

// url checks the URL of a server, and returns nil if it is wrong.
func (k *checker) url(field, text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || AddrProblem(u.Host) != "" || *u != (url.URL{Scheme: u.Scheme, Host: u.Host}) {
		k.errorf(field, "%q must be https://HOST:PORT or http://HOST:PORT", text)
		return nil
	}
	return u
}

func (k *checker) etcdFiles() {
	e := k.c.Etcd
	if plain := slices.DeleteFunc(slices.Clone(e.Endpoints), encrypted); len(plain) > 0 && len(plain) < len(e.Endpoints) {
		k.warnf("etcd.endpoints", "mixes http and https: the store is sent unencrypted to %s", strings.Join(plain, ", "))
	}
	k.retiredManagers()
	k.authority("etcd.ca", e.CA)
	k.certificate("etcd", e.Certificate, e.Key)
	if e.PasswordFile == "" {
		return
	}
	_, err := ReadSecret(k.c.Resolve(e.PasswordFile))
	k.noError("etcd.password_file", err)
	k.secret("etcd.password_file", e.PasswordFile)
}

// EtcdOptions turns the section into etcd.Options. The password and the certificates are read now, and again for each connection.
func (c *Config) EtcdOptions(log *slog.Logger) (etcd.Options, error) {
	e := c.Etcd
	host, err := os.Hostname()
	out := etcd.Options{Endpoints: e.Endpoints, Prefix: e.Prefix, User: e.User, Name: fmt.Sprintf("%s (pid %d)", host, os.Getpid()), Log: log}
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
