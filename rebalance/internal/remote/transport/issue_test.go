package transport

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
)

func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	all := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(dir, file.Name()))
		require.NoError(t, err)
		all[file.Name()] = string(text)
	}
	return all
}

func TestCertificatesAreIssuedOnceAndRenewedForTheSameKeys(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "peers")
	pairs := Pairs{Managers: []string{"m1"}, Agents: []string{"n1", "../näh 2"}, Valid: time.Hour}
	written, err := Issue(dir, pairs)
	require.NoError(t, err)
	first := contents(t, dir)
	assert.Len(t, first, 8)
	assert.Len(t, written, 8)
	for name := range first {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		want := os.FileMode(0o644)
		if filepath.Ext(name) == ".key" {
			want = 0o600
		}
		assert.Equal(t, want, info.Mode().Perm(), name)
	}

	written, err = Issue(dir, pairs)
	require.NoError(t, err)
	assert.Empty(t, written)
	assert.Equal(t, first, contents(t, dir))

	pairs.Agents = append(pairs.Agents, "n3")
	written, err = Issue(dir, pairs)
	require.NoError(t, err)
	assert.Equal(t, []string{filepath.Join(dir, "agent-n3.key"), filepath.Join(dir, "agent-n3.pem")}, written)

	// The key of n1 has been moved to its machine.
	require.NoError(t, os.Rename(filepath.Join(dir, "agent-n1.key"), filepath.Join(dir, "gone")))
	pairs.Renew = true
	_, err = Issue(dir, pairs)
	require.NoError(t, err)
	require.NoError(t, os.Rename(filepath.Join(dir, "gone"), filepath.Join(dir, "agent-n1.key")))
	renewed := contents(t, dir)
	for name, was := range first {
		if filepath.Ext(name) == ".key" || name == "ca.pem" {
			assert.Equal(t, was, renewed[name], name)
		} else {
			assert.NotEqual(t, was, renewed[name], name)
		}
	}
	for name, id := range map[string]Identity{
		"agent-n1": Agent("n1"), "agent-..%2Fn%C3%A4h%202": Agent("../näh 2"), "manager-m1": Manager,
	} {
		files, err := kv.NewTLSFiles(kv.TLSPaths{
			CA: filepath.Join(dir, "ca.pem"), Certificate: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+".key"),
		}, nil)
		require.NoError(t, err)
		require.NoError(t, id.Check(files.Config))
	}
}

func TestCertificateExpiresNoLaterThanItsCA(t *testing.T) {
	dir := t.TempDir()
	_, err := Issue(dir, Pairs{Managers: []string{"m1"}, Valid: 2 * authorityLifetime})
	require.NoError(t, err)
	authority, err := readCertificate(filepath.Join(dir, "ca.pem"))
	require.NoError(t, err)
	manager, err := readCertificate(filepath.Join(dir, "manager-m1.pem"))
	require.NoError(t, err)
	assert.Equal(t, authority.NotAfter, manager.NotAfter)
	assert.Equal(t, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, manager.ExtKeyUsage)
}

// An unusable existing file is left unchanged, and the error names it.
func TestExistingKeyFileIsNeverOverwritten(t *testing.T) {
	for name, c := range map[string]struct {
		file, text, want string
	}{
		"an authority whose key is elsewhere": {
			"ca.pem", "", "ca.key: no such file or directory: issuing certificates needs the private key",
		},
		"a key that is none":         {"agent-n1.key", "my novel", "agent-n1.key is not a usable private key"},
		"a certificate that is none": {"agent-n1.pem", "my novel", "agent-n1.pem contains no certificate"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if c.text == "" {
				other := t.TempDir()
				_, err := Issue(other, Pairs{})
				require.NoError(t, err)
				c.text = contents(t, other)["ca.pem"]
			}
			require.NoError(t, os.WriteFile(filepath.Join(dir, c.file), []byte(c.text), 0o600))
			_, err := Issue(dir, Pairs{Agents: []string{"n1"}, Valid: time.Hour})
			require.ErrorContains(t, err, c.want)
			assert.Equal(t, c.text, contents(t, dir)[c.file])
		})
	}
}

func TestACertificateIsCheckedBeforeItIsUsed(t *testing.T) {
	dir, other := t.TempDir(), t.TempDir()
	for _, folder := range []string{dir, other} {
		_, err := Issue(folder, Pairs{Agents: []string{"n1"}, Valid: -time.Minute}) // which has expired, and can be replaced
		require.NoError(t, err)
	}
	for name, c := range map[string]struct {
		authority string
		id        Identity
		want      string
	}{
		"expired":                        {dir, Agent("n1"), ""},
		"another's":                      {dir, Agent("n2"), "the certificate is for shearpin:agent:n1, not for shearpin:agent:n2"},
		"signed by an authority unknown": {other, Agent("n1"), "certificate signed by unknown authority"},
	} {
		files, err := kv.NewTLSFiles(kv.TLSPaths{
			CA: filepath.Join(c.authority, "ca.pem"), Certificate: filepath.Join(dir, "agent-n1.pem"),
			Key: filepath.Join(dir, "agent-n1.key"),
		}, nil)
		require.NoError(t, err)
		if err = c.id.Check(files.Config); c.want == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, c.want, name)
		}
	}
}
