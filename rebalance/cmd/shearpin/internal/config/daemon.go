package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/daemon"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/textfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/boundedfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
)

// Daemon is the KV engine that `shearpin engine` runs, and that the agent keeps up to date.
type Daemon struct {
	Command string `yaml:"command"`
	Folder  string `yaml:"folder"`
	Listen  string `yaml:"listen"`
	System  string `yaml:"system"`
	Local   string `yaml:"local"`
	// Certificate and Key turn on TLS for Listen and System.
	Certificate string `yaml:"certificate"`
	Key         string `yaml:"key"`
	// SecondFile contains a second password that the engine accepts for the configured user during
	// a password rotation.
	SecondFile string `yaml:"second_password_file"`
	// SettingsFile contains additional keys for the daemon's own configuration, as JSON.
	SettingsFile string `yaml:"settings_file"`
}

const defaultLocal = "127.0.0.1:11209"

func (a *Agent) checkDaemon(ck *checker) {
	d := a.Daemon
	ck.require("daemon.command", d.Command, "the engine's program, such as /opt/couchbase/bin/memcached, or embedded")
	if d.Command == daemon.Embedded && d.SettingsFile != "" {
		ck.errorf("daemon.settings_file", "is only for real engines")
	}
	ck.require("daemon.folder", d.Folder, "where the engine keeps its buckets and logs")
	enginePort(ck, "daemon.listen", d.Listen)
	if d.System != "" {
		enginePort(ck, "daemon.system", d.System)
	}
	if d.Local != "" && (AddrProblem(d.Local) != "" || !loopback.Is(d.Local)) {
		ck.errorf("daemon.local", "%q must be host:port on the loopback interface, because it is not encrypted", d.Local)
	} else {
		ck.checkAddress("daemon.local", cmp.Or(d.Local, defaultLocal))
	}
	switch encrypted := d.Certificate != ""; {
	case encrypted != (d.Key != ""):
		ck.errorf("daemon", "needs both certificate and key, or neither")
	case encrypted && (a.TLS == nil || a.TLS.CA == ""):
		ck.errorf("daemon.certificate", "needs tls.ca, because the agent must trust it")
	case !encrypted && a.TLS != nil:
		ck.errorf("daemon.certificate", "is missing, but the agent connects with TLS")
	}
	if a.Credentials == nil || a.Credentials.User == "" {
		ck.errorf("credentials", "is missing: the daemon needs a user for managers and agents")
	}
}

// enginePort checks an address that the engine listens on. Its port must be a number. Only
// Shearpin's own listeners also accept a service name such as "https".
func enginePort(ck *checker, field, addr string) {
	if ck.checkAddress(field, addr) {
		_, _, err := daemon.SplitAddr(addr)
		ck.noError(field, err)
	}
}

func (a *Agent) checkDaemonFiles(ck *checker) {
	d := a.Daemon
	ck.certificate("daemon", d.Certificate, d.Key)
	if d.SecondFile != "" {
		ck.checkSecretFile("daemon.second_password_file", d.SecondFile)
	}
	if _, err := ck.c.login(); err != nil || d.Command == "" { // the error has already been reported
		return
	}
	c, err := a.DaemonConfig()
	if !ck.noError("daemon", err) {
		return
	}
	if warning := c.ConnectionsWarning(); warning != "" {
		ck.warnf("daemon.settings_file", "%s", warning)
	}
	a.checkEnginePEM(ck, c)
	if c.MayBeInOtherContainer() {
		return
	}
	if err := c.Check(context.Background()); a.allowsEngineProblems && errors.Is(err, fs.ErrNotExist) {
		ck.warnf("daemon.command", "%v. That is fine if the engine runs in another container", err)
	} else {
		ck.noError("daemon.command", err)
	}
}

// checkEnginePEM checks that a real engine can parse its files for TLS. It leaves files that can't
// be read to the other checks.
func (a *Agent) checkEnginePEM(ck *checker, c *daemon.Config) {
	if c.Command == daemon.Embedded || c.Certificate == "" {
		return
	}
	report := ck.errorf
	if a.allowsEngineProblems {
		report = ck.warnf
	}
	for field, path := range map[string]string{"tls.ca": c.CA, "daemon.certificate": c.Certificate, "daemon.key": c.Key} {
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if text, err := boundedfile.Read(path, maxCertificate); err == nil {
			if err := daemon.CheckPEM(text, field == "daemon.key"); err != nil {
				report(field, "the engine can't parse %s: %v", path, err)
			}
		}
	}
}

// AllowEngineProblems makes [Agent.CheckFiles] warn about two problems that it would otherwise
// report as errors. Both only affect the engine, so the agent can still start:
//
//   - The engine's executable is missing. The agent doesn't start the engine, which may be
//     installed in another container.
//   - A certificate file is in a form that the engine can't parse. A running engine then keeps
//     using its previous certificate.
func (a *Agent) AllowEngineProblems() { a.allowsEngineProblems = true }

// DaemonConfig converts the daemon section of the agent's configuration to a daemon.Config. It
// reads the password files and the settings file.
func (a *Agent) DaemonConfig() (*daemon.Config, error) {
	d := a.Daemon
	if d == nil {
		return nil, errors.New("the daemon section is missing: it names the engine binary to run")
	}
	login, err := a.commonConfig().login()
	if err != nil {
		return nil, fmt.Errorf("credentials: %w", err)
	}
	c := &daemon.Config{
		Command: d.Command, Folder: d.Folder, Listen: d.Listen, System: d.System,
		Local: cmp.Or(d.Local, defaultLocal), Certificate: d.Certificate, Key: d.Key,
		User: login.User, Passwords: []string{login.Password},
	}
	if a.TLS != nil {
		c.CA = a.TLS.CA
	}
	for _, path := range []*string{&c.Command, &c.Folder, &c.CA, &c.Certificate, &c.Key} {
		if *path == "" || (path == &c.Command && *path == daemon.Embedded) {
			continue
		}
		if *path, err = filepath.Abs(a.Resolve(*path)); err != nil { // the daemon runs in another folder
			return nil, err
		}
	}
	if d.SecondFile != "" {
		second, err := ReadSecret(a.Resolve(d.SecondFile))
		if err != nil {
			return nil, fmt.Errorf("second_password_file: %w", err)
		}
		c.Passwords = append(c.Passwords, second)
	}
	if d.SettingsFile != "" {
		if c.Settings, err = textfile.Read(a.Resolve(d.SettingsFile), maxFile); err == nil {
			err = daemon.CheckSettings(c.Settings)
		}
		if err != nil {
			return nil, fmt.Errorf("settings_file: %w", err)
		}
	}
	return c, nil
}
