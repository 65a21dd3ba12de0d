package serve_test

import (
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	testlong "github.com/shearpin/shearpin/test/long"
)

// machine has the files of one of three managers. All certificates have the same name.
type machine struct {
	deployment *managerGroup
	dir        string
	manager    *serve.Manager
	api        *client.Client
}

func (g *managerGroup) newMachine(name string) *machine {
	m := &machine{deployment: g, dir: filepath.Join(g.dir, name)}
	m.certify()
	m.write("admin.token", "the token of all operators")
	m.configure("")
	return m
}

func (m *machine) certify() {
	_, err := transport.Issue(m.dir, transport.Pairs{Managers: []string{"m"}, Valid: 1000 * time.Hour, Renew: true})
	require.NoError(m.deployment.t, err)
}

func (m *machine) write(name, text string) {
	require.NoError(m.deployment.t, os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600))
}

func (m *machine) configure(more string) {
	m.write("cluster.yaml", m.deployment.text+`peer_tls: {ca: ca.pem, certificate: manager-m.pem, key: manager-m.key}
managers: ["http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3"]
control: {socket: c.sock, listen: "127.0.0.1:0", token_file: admin.token}
`+more)
}

func (m *machine) retire(old *machine) {
	certificate, err := os.ReadFile(filepath.Join(old.dir, "manager-m.pem"))
	require.NoError(m.deployment.t, err)
	m.write("retired-managers.pem", string(certificate))
}

func (m *machine) start() {
	t := m.deployment.t
	file, err := config.Load(filepath.Join(m.dir, "cluster.yaml"))
	require.NoError(t, err)
	m.manager, err = serve.Start(t.Context(), file, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	m.api = client.NewSocketClient(m.manager.Socket())
	t.Cleanup(func() {
		m.api.Close()
		m.deployment.close(m.manager)
	})
}

// awaitFindings waits until this manager leads, and its findings about the managers
// match a pattern.
func (m *machine) awaitFindings(pattern string) {
	m.deployment.t.Helper()
	require.EventuallyWithT(m.deployment.t, func(t *assert.CollectT) {
		status, err := m.api.Status(m.deployment.t.Context())
		require.NoError(t, err)
		assert.Regexp(t, pattern, strings.Join(trouble.Managers(status.Managers).Texts(), "; "))
	}, within, 50*time.Millisecond)
}

func TestRetiredManagerIsListedButNotCounted(t *testing.T) {
	testlong.Only(t)
	t.Parallel()
	g := newSeveral(t)
	leader, successor, old := g.newMachine("a"), g.newMachine("b"), g.newMachine("c")
	leader.retire(old)
	old.certify() // the machine may have missed a renewal, or have got one that the folder lacks
	leader.start()
	leader.awaitFindings("1 of 3 managers")
	old.start()
	successor.start()
	leader.awaitFindings("2 of 3 managers are running; manager .* its machine was retired")
	assert.Contains(t, g.refuses(old.api, http.MethodGet, "/readyz"), "its machine was retired")
	var metrics strings.Builder
	require.NoError(t, leader.api.Copy(t.Context(), "/metrics", &metrics))
	assert.Contains(t, metrics.String(), "\nshearpin_stray_managers 1\n")
}

func TestStatusListsManagersWithDifferentSettings(t *testing.T) {
	testlong.Only(t)
	t.Parallel()
	g := newSeveral(t)
	leader, same, other := g.newMachine("a"), g.newMachine("b"), g.newMachine("c")
	same.configure("log: {level: debug}\n")
	other.configure("auto_failover: {mode: \"on\"}\nconnections: 2\n")
	other.write("admin.token", "a token from a template")
	leader.start()
	leader.awaitFindings("1 of 3 managers")
	same.start()
	other.start()
	leader.awaitFindings(`^manager [^;]* has other settings than the leader: auto_failover.mode, connections, control.tokens\.[^;]*$`)

	other.configure("")
	other.write("admin.token", "the token of all operators")
	_, err := other.manager.Reload(t.Context())
	require.NoError(t, err)
	leader.awaitFindings(`than the leader: connections\.`) // that key needs a restart
}
