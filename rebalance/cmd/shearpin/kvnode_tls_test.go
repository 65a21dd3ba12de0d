package main

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/test/support/webtest"
)

func TestNodeHonoursTLSFlags(t *testing.T) {
	certificate, key, trust := webtest.Certify(t, t.TempDir())
	for name, c := range map[string]struct {
		flags []string
		fails bool
	}{
		"a certificate of its own": {},
		"and of its clients":       {flags: []string{"--tls-ca", certificate}, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			rc := start("node_started", append([]string{
				"kvnode", "--listen", "127.0.0.1:0", "--bucket", "orders:4", "--tls-cert", certificate, "--tls-key", key,
			}, c.flags...)...)
			rc.reached(t)
			var up nodeStartup
			require.Eventually(t, func() bool { return json.Unmarshal([]byte(rc.out.String()), &up) == nil }, within, time.Millisecond)
			client, err := kv.Connect(t.Context(), kv.Endpoint{Addr: up.Addr, TLS: &tls.Config{RootCAs: trust}}, "orders")
			if c.fails {
				require.Error(t, err, "who has no certificate does not come in")
			} else {
				require.NoError(t, err)
				require.NoError(t, client.Close())
			}
			_, err = kv.Connect(t.Context(), kv.Endpoint{Addr: up.Addr}, "orders")
			require.Error(t, err, "nothing is said in the clear")
			rc.signals <- os.Interrupt
			assert.Equal(t, exitComplete, rc.wait(t))
		})
	}
}

func TestUnusableTLSFilesAreRefused(t *testing.T) {
	certificate, key, _ := webtest.Certify(t, t.TempDir())
	for want, c := range map[string]struct {
		status int
		flags  []string
	}{
		`--tls-cert "": must be given together with --tls-key`: {exitUsage, []string{"--tls-key", key}},
		`: needs --tls-cert`:                           {exitUsage, []string{"--tls-ca", certificate}},
		`--tls-key --tls-ca: looks like a flag`:        {exitUsage, []string{"--tls-cert", certificate, "--tls-key", "--tls-ca"}},
		`--tls-cert, --tls-key: open nowhere: no such`: {exitFailed, []string{"--tls-cert", "nowhere", "--tls-key", key}},
		`--tls-ca: open nowhere: no such file`: {
			exitFailed, []string{"--tls-cert", certificate, "--tls-key", key, "--tls-ca", "nowhere"},
		},
		`: contains no certificate`: {
			exitFailed, []string{"--tls-cert", certificate, "--tls-key", key, "--tls-ca", key},
		},
	} {
		var out, errs bytes.Buffer
		assert.Equal(t, c.status,
			run(append([]string{"kvnode", "--listen", "127.0.0.1:0"}, c.flags...), streams{out: &out, err: &errs}), want)
		assert.Contains(t, errs.String(), want)
		assert.Empty(t, out.String())
	}
}
