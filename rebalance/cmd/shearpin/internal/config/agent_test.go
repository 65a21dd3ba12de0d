package config_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
)

func TestExampleForAnAgent(t *testing.T) {
	a, err := config.LoadAgent(filepath.Join(examples, "agent.yaml"))
	require.NoError(t, err)
	assert.Equal(t, "n1", a.Node)
	assert.Equal(t, filepath.Join(examples, "ca.pem"), a.Resolve(a.PeerTLS.CA))
	assert.Equal(t, "/var/lib/shearpin-agent/agent.state", a.Resolve(a.State), "the service can write nowhere else")
}

// agentFolder has the certificates of a manager and two agents.
func agentFolder(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	_, err := transport.Issue(dir, transport.Pairs{Managers: []string{"m1"}, Agents: []string{"n1", "n2"}, Valid: 24 * time.Hour * 365})
	require.NoError(t, err)
	return dir
}

func TestEveryKeyReachesTheAgentConfig(t *testing.T) {
	t.Setenv("SHEARPIN_TEST_LOGIN", "battery-staple")
	path := filepath.Join(agentFolder(t), "agent.yaml")
	require.NoError(t, os.WriteFile(path, []byte(`
node: n1
engine: 127.0.0.1:11210
listen: 10.0.0.1:11299
peer_tls: {ca: ca.pem, certificate: agent-n1.pem, key: agent-n1.key}
state: agent.state
credentials: {user: admin, password_env: SHEARPIN_TEST_LOGIN}
tls: {ca: ca.pem}
mechanisms: [PLAIN]
allow_plain_auth: true
monitoring: {listen: "0.0.0.0:9", anywhere: true}
`), 0o600))
	a, warnings, err := config.CheckAgent(path)
	require.NoError(t, err)
	assert.Empty(t, warnings)
	agentConfig, err := a.Config(slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	assert.Equal(t, "n1", agentConfig.Node)
	assert.Equal(t, "127.0.0.1:11210", agentConfig.Engine)
	assert.Equal(t, "10.0.0.1:11299", agentConfig.Listen)
	assert.Equal(t, filepath.Join(filepath.Dir(path), "agent.state"), agentConfig.State)
	assert.Equal(t, kv.Credentials{User: "admin", Password: "battery-staple"}, agentConfig.Credentials)
	assert.Equal(t, []kv.Mechanism{kv.Plain}, agentConfig.Mechanisms)
	assert.True(t, agentConfig.AllowPlainAuth)
	assert.NotNil(t, agentConfig.TLSSource)
	require.NoError(t, transport.Agent("n1").Check(agentConfig.Peers))
}

func TestValidationErrorsInTheAgentConfig(t *testing.T) {
	path := filepath.Join(agentFolder(t), "agent.yaml")
	const whole = "node: n1\nengine: 127.0.0.1:11210\nlisten: 127.0.0.1:0\nstate: agent.state\n"
	for _, c := range []struct{ text, want string }{
		{"node: n1\n", `:1:1: engine: is missing
F:1:1: state: is missing: the file that records the current leader
F:1:1: listen: is missing`},
		{
			whole + "nodes: []\n",
			":5:1: nodes: unknown key; valid keys are node, engine, listen, peer_tls, state, " +
				"credentials, tls, mechanisms, allow_plain_auth, daemon, monitoring, log",
		},
		{
			"node: n1\nengine: 127.0.0.1:11210\nlisten: 0.0.0.0:11299\nstate: agent.state\n",
			`:3:9: listen: "0.0.0.0:11299" can be reached from other machines, which needs peer_tls`,
		},
		{
			whole + "monitoring: {listen: \"0.0.0.0:9\"}\n",
			`:5:22: monitoring.listen: "0.0.0.0:9" can be reached from other machines, which needs token_file and tls, or anywhere: true`,
		},
		{
			whole + "monitoring: {listen: \"0.0.0.0:9\", tls: {certificate: agent-n1.pem, key: agent-n1.key}}\n",
			`:5:22: monitoring.listen: "0.0.0.0:9" can be reached from other machines, which needs token_file and tls, or anywhere: true`,
		},
		{
			whole + "monitoring: {listen: \"127.0.0.1:9\", token_file: none}\n",
			":5:49: monitoring.token_file: open D/none: no such file or directory",
		},
		{whole + "monitoring: {listen: \"127.0.0.1:9\", tls: {key: k}}\n", ":5:43: monitoring.tls: needs both certificate and key"},
		{
			whole + "peer_tls: {ca: ca.pem}\n",
			":5:12: peer_tls: needs ca, certificate and key; shearpin certificates FOLDER --manager NAME --agent NODE makes them",
		},
		{
			whole + "peer_tls: {ca: ca.pem, certificate: agent-n2.pem, key: agent-n2.key}\n",
			":5:37: peer_tls.certificate: the certificate is for shearpin:agent:n2, not for shearpin:agent:n1",
		},
		{
			"node: n1\nengine: 127.0.0.1:11210\nlisten: 127.0.0.1:0\nstate: nowhere/a\n",
			":4:8: state: stat D/nowhere: no such file or directory",
		},
	} {
		require.NoError(t, os.WriteFile(path, []byte(c.text), 0o600))
		_, _, err := config.CheckAgent(path)
		require.Error(t, err)
		assert.Equal(t, "F"+c.want, strings.NewReplacer(path, "F", filepath.Dir(path), "D").Replace(err.Error()))
	}
}

func TestAgentOpenToAllUsersCausesWarning(t *testing.T) {
	path := filepath.Join(t.TempDir(), "agent.yaml")
	check := func(listen string) (config.Errors, error) {
		require.NoError(t, os.WriteFile(path, []byte("node: n1\nengine: 127.0.0.1:11210\nstate: s\nlisten: "+listen+"\n"), 0o600))
		_, warnings, err := config.CheckAgent(path)
		return warnings, err
	}
	warnings, err := check("127.0.0.1:11299")
	require.NoError(t, err)
	require.ErrorContains(t, warnings, "every user of this machine can command the agent: use unix:/PATH")
	warnings, err = check("unix:" + filepath.Join(os.TempDir(), "n1.sock")) //nolint:usetesting // the path of a socket must be short
	require.NoError(t, err)
	assert.Empty(t, warnings)
	_, err = check("unix:n1.sock")
	require.ErrorContains(t, err, "absolute path")
}

func TestWorldReadableSecretsCauseWarning(t *testing.T) {
	dir := agentFolder(t)
	path := filepath.Join(dir, "agent.yaml")
	require.NoError(t, os.WriteFile(path, []byte(`
node: n1
engine: 127.0.0.1:11210
listen: 10.0.0.1:11299
peer_tls: {ca: ca.pem, certificate: agent-n1.pem, key: agent-n1.key}
state: agent.state
credentials: {user: admin, password: battery-staple}
`), 0o600))
	_, warnings, err := config.CheckAgent(path)
	require.NoError(t, err)
	assert.NotContains(t, warnings.Error(), "everybody")
	require.NoError(t, os.Chmod(path, 0o644))
	require.NoError(t, os.Chmod(filepath.Join(dir, "agent-n1.key"), 0o604))
	_, warnings, err = config.CheckAgent(path)
	require.NoError(t, err)
	assert.ErrorContains(t, warnings, "credentials.password: everybody can read agent.yaml (mode 0644); chmod 600 it")
	assert.ErrorContains(t, warnings, "peer_tls.key: everybody can read agent-n1.key (mode 0604); chmod 600 it")
}
