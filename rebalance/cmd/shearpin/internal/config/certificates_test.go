package config_test

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/test/support/certtest"
)

// engineAgent returns the path of the configuration of an agent whose engine has these files, and a
// program that passes for a real engine.
func engineAgent(t *testing.T, command string, files map[string][]byte) string {
	dir := t.TempDir()
	files["bin/memcached"], files["etc/couchbase/kv/error_maps/error_map_v2.json"] = []byte("#!/bin/sh\necho memcached 8.0.1\n"), nil
	files["password"] = []byte("secret")
	settings := ""
	if files["settings.json"] != nil {
		settings = ", settings_file: settings.json"
	}
	files["agent.yaml"] = fmt.Appendf(nil, `
node: n1
engine: 127.0.0.1:11207
listen: unix:/tmp/unused.sock
state: agent.state
credentials: {user: admin, password_file: password}
tls: {ca: ca.pem}
daemon: {command: %s, folder: ., listen: "127.0.0.1:11207", certificate: engine.pem, key: engine.key%s}
`, command, settings)
	for name, content := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o700))
	}
	return filepath.Join(dir, "agent.yaml")
}

func TestTheFirstExpiryInAChainCausesAWarning(t *testing.T) {
	type list = []*certtest.Certificate
	const soon, late = 89 * 24 * time.Hour, 91 * 24 * time.Hour
	root, oldRoot := certtest.Root(t, "root", late), certtest.Root(t, "root", soon)
	issuer, oldIssuer := root.Issuer("issuer", late), root.Issuer("issuer", soon)
	leaf, rootWithOldDate := issuer.Leaf("n1", late), root.Reissue(root, soon)
	day := time.Now().Add(soon).UTC().Format(time.DateOnly)
	for name, test := range map[string]struct {
		chain, trusted list
		want           string
	}{
		"nothing":               {list{leaf, issuer}, list{root}, ""},
		"the leaf":              {list{issuer.Leaf("n1", soon), issuer}, list{root}, "expires on " + day},
		"the issuer":            {list{oldIssuer.Leaf("n1", late), oldIssuer}, list{root}, `depends on the CA "issuer", which expires on ` + day},
		"an expired issuer":     {list{leaf, root.Reissue(issuer, -time.Hour)}, list{root}, `"issuer", which has expired on`},
		"a trusted issuer":      {list{oldIssuer.Leaf("n1", late)}, list{root, oldIssuer}, `"issuer", which expires`},
		"an unknown root":       {list{oldIssuer.Leaf("n1", late), oldIssuer}, list{certtest.Root(t, "other", late)}, `"issuer", which expires`},
		"an old root in use":    {list{oldRoot.Leaf("n1", late)}, list{oldRoot, root}, `"root", which expires`},
		"an unused old root":    {list{leaf, issuer}, list{oldRoot, root}, ""},
		"an unused old issuer":  {list{leaf, oldIssuer, issuer}, list{root}, ""},
		"a renewed issuer":      {list{leaf, root.Reissue(issuer, soon), issuer}, list{root}, ""},
		"a renewed root":        {list{leaf, issuer, rootWithOldDate}, list{rootWithOldDate, root}, ""},
		"a needless cross-sign": {list{leaf, issuer, oldRoot.Reissue(root, soon)}, list{root}, ""},
		"a root that only the chain has renewed": {
			list{leaf, issuer, root}, list{rootWithOldDate, certtest.Root(t, "other", late)}, `"root", which expires`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			agent, warnings, err := config.CheckAgent(engineAgent(t, "embedded", map[string][]byte{
				"ca.pem": certtest.PEM(test.trusted...), "engine.pem": certtest.PEM(test.chain...), "engine.key": test.chain[0].KeyPEM(),
			}))
			require.NoError(t, err, "expiry is no error")
			isMetricLow := false
			for _, e := range agent.Expiries() {
				isMetricLow = isMetricLow || e.WarningTime().Before(time.Now())
			}
			assert.Equal(t, test.want != "", isMetricLow)
			if test.want == "" {
				assert.Empty(t, warnings)
				return
			}
			require.Len(t, warnings, 1)
			assert.Equal(t, "daemon.certificate", warnings[0].Field)
			assert.Contains(t, warnings[0].Why, test.want)
		})
	}
}

func TestTheMetricOfTheWarningFollowsTheCertificatesLifetime(t *testing.T) {
	issued := time.Unix(1e9, 0)
	e := config.ExpiryOf("tls.certificate", [][]*x509.Certificate{{{NotBefore: issued, NotAfter: issued.Add(3 * time.Hour)}}})
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(config.ExpiryMetric(func() []cluster.CertificateExpiry { return []cluster.CertificateExpiry{e} }))
	families, err := registry.Gather()
	require.NoError(t, err)
	ages := map[string]time.Duration{}
	for _, family := range families {
		ages[family.GetName()] = time.Unix(int64(family.GetMetric()[0].GetGauge().GetValue()), 0).Sub(issued)
	}
	assert.Equal(t, map[string]time.Duration{
		"shearpin_certificate_warning_timestamp_seconds": 2 * time.Hour, "shearpin_certificate_expiry_timestamp_seconds": 3 * time.Hour,
	}, ages)
}

// The verdicts are those of engines 7.6 and 8.0.
func TestCheckRefusesTheFilesThatAnEngineCannotParse(t *testing.T) {
	root := certtest.Root(t, "root", 10_000*time.Hour)
	leaf, ca := root.Leaf("n1", 10_000*time.Hour), string(certtest.PEM(root))
	lines := strings.SplitAfter(ca, "\n")
	replacing := func(old, with string) func(string) string {
		return func(text string) string { return strings.ReplaceAll(text, old, with) }
	}
	appending := func(more ...string) func(string) string {
		return func(text string) string { return text + strings.Join(more, "") }
	}
	const (
		none         = ""
		certificates = "ca.pem engine.pem"
		all          = certificates + " engine.key"
	)
	for name, test := range map[string]struct {
		change  func(string) string
		refused string
	}{
		"a byte-order mark":          {func(text string) string { return "\uFEFF" + text }, none},
		"Windows' line endings":      {replacing("\n", "\r\n"), none},
		"spaces at the ends":         {replacing("\n", "  \n"), none},
		"no last line ending":        {strings.TrimSpace, none},
		"a remark":                   {appending("Bag Attributes\n"), none},
		"another certificate":        {appending(ca), none},
		"a key":                      {appending(string(leaf.KeyPEM())), none},
		"an empty line at the start": {replacing("-----\n", "-----\n\n"), none},
		"an empty line at the end":   {replacing("-----END", "\n-----END"), all},
		"UTF-16": {func(text string) string {
			return "\xff\xfe" + string(bytes.Join(bytes.Split([]byte(text), nil), []byte{0})) + "\x00"
		}, all},
		"two certificates on one line": {appending(strings.TrimSpace(ca), ca), certificates},
		"an issuer that is cut off":    {appending(lines[:4]...), certificates},
		"an issuer that lacks a line":  {appending(strings.Replace(ca, lines[3], "", 1)), certificates},
		"an issuer with a stray sign":  {appending(strings.Replace(ca, lines[3], "*"+lines[3][1:], 1)), certificates},
		"an empty issuer":              {appending("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n"), certificates},
	} {
		for file, field := range map[string]string{"ca.pem": "tls.ca", "engine.pem": "daemon.certificate", "engine.key": "daemon.key"} {
			t.Run(name+" in "+file, func(t *testing.T) {
				files := map[string][]byte{"ca.pem": []byte(ca), "engine.pem": certtest.PEM(leaf), "engine.key": leaf.KeyPEM()}
				files[file] = []byte(test.change(string(files[file])))
				path := engineAgent(t, "bin/memcached", files)
				_, _, err := config.CheckAgent(path)
				if !strings.Contains(test.refused, file) {
					require.NoError(t, err)
					return
				}
				require.ErrorContains(t, err, field+": the engine can't parse")

				starting, err := config.LoadAgent(path)
				require.NoError(t, err)
				starting.AllowEngineProblems()
				warnings, err := starting.CheckFiles()
				require.NoError(t, err, "the running engine may still have its former certificate, and needs its agent")
				require.ErrorContains(t, warnings, "the engine can't parse")
			})
		}
	}
}

func TestConnectionLimitsThatLeaveClientsNoneOnlyCauseAWarning(t *testing.T) {
	root := certtest.Root(t, "root", 10_000*time.Hour)
	_, warnings, err := config.CheckAgent(engineAgent(t, "bin/memcached", map[string][]byte{
		"ca.pem": certtest.PEM(root), "engine.pem": certtest.PEM(root), "engine.key": root.KeyPEM(),
		"settings.json": []byte(`{"max_connections": 900, "system_connections": 900}`),
	}))
	require.NoError(t, err)
	require.ErrorContains(t, warnings, "daemon.settings_file: clients get max_connections (900) minus system_connections (900)")
}
