package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// issued makes certificates in a folder and returns the sources of TLS configurations for names
// such as manager-m1.
func issued(t *testing.T, managers, agents []string) func(name string) func() (*tls.Config, error) {
	t.Helper()
	dir := t.TempDir()
	_, err := Issue(dir, Pairs{Managers: managers, Agents: agents, Valid: time.Hour})
	require.NoError(t, err)
	_, err = Issue(dir, Pairs{Managers: []string{"expired"}, Agents: []string{"expired"}, Valid: -time.Minute})
	require.NoError(t, err)
	return func(name string) func() (*tls.Config, error) {
		files, err := kv.NewTLSFiles(kv.TLSPaths{
			CA: filepath.Join(dir, "ca.pem"), Certificate: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+".key"),
		}, nil)
		require.NoError(t, err)
		return files.Config
	}
}

// echo answers with the body of the request.
var echo = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })

// agent serves on loopback and returns how to dial it, and how often that was done.
func agent(
	t *testing.T, h http.Handler, peers func() (*tls.Config, error),
) (dial func(context.Context) (net.Conn, error), dialled *atomic.Int32) {
	t.Helper()
	listener, err := Listen(t.Context(), "127.0.0.1:0", peers)
	require.NoError(t, err)
	server := Server(h, peers, "reach")
	server.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelWarn)
	served := make(chan error)
	go func() { served <- server.Serve(listener) }()
	t.Cleanup(func() {
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-served, http.ErrServerClosed)
	})
	dialled = &atomic.Int32{}
	return func(ctx context.Context) (net.Conn, error) {
		dialled.Add(1)
		return (&net.Dialer{}).DialContext(ctx, "tcp", listener.Addr().String())
	}, dialled
}

func say(t *testing.T, c *http.Client, text string) (string, error) {
	t.Helper()
	return sayIn(t.Context(), c, text)
}

func sayIn(ctx context.Context, c *http.Client, text string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, URL("say"), strings.NewReader(text))
	if err != nil {
		return "", err
	}
	answer, err := c.Do(r)
	if err != nil {
		return "", err
	}
	heard, err := io.ReadAll(answer.Body)
	return string(heard), errors.Join(err, answer.Body.Close())
}

func TestAManagerReachesAnAgent(t *testing.T) {
	peers := issued(t, []string{"m1"}, []string{"n1"})
	for name, c := range map[string]struct{ manager, agent func() (*tls.Config, error) }{
		"with TLS": {peers("manager-m1"), peers("agent-n1")}, "on loopback": {},
	} {
		t.Run(name, func(t *testing.T) {
			seen := make(chan *http.Request, 10)
			dial, dialled := agent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				seen <- r
				echo(w, r)
			}), c.agent)
			client := Client("n1", dial, c.manager)
			defer client.CloseIdleConnections()
			for range 3 {
				heard, err := say(t, client, "hello")
				require.NoError(t, err)
				assert.Equal(t, "hello", heard)
				r := <-seen
				assert.Equal(t, 2, r.ProtoMajor)
				assert.Equal(t, "/v1/say", r.URL.Path)
				if c.agent != nil {
					assert.Equal(t, uint16(tls.VersionTLS13), r.TLS.Version)
				}
			}
			assert.Equal(t, int32(1), dialled.Load())
		})
	}
}

func TestAPeerWithTheWrongIdentityIsRefused(t *testing.T) {
	peers, strangers := issued(t, []string{"m1"}, []string{"n1", "n2"}), issued(t, []string{"m1"}, []string{"n1"})
	for name, c := range map[string]struct {
		manager, agent func() (*tls.Config, error)
		check          func(t *testing.T, err error)
	}{
		"another node's agent": {peers("manager-m1"), peers("agent-n2"), func(t *testing.T, err error) {
			var wrong *IdentityError
			require.ErrorAs(t, err, &wrong)
			assert.Equal(t, &IdentityError{Wanted: Agent("n1"), Is: []Identity{Agent("n2")}}, wrong)
		}},
		"a manager in place of an agent": {peers("manager-m1"), peers("manager-m1"), func(t *testing.T, err error) {
			require.ErrorContains(t, err, "incompatible key usage")
		}},
		"an agent of another cluster": {peers("manager-m1"), strangers("agent-n1"), func(t *testing.T, err error) {
			var unknown x509.UnknownAuthorityError
			require.ErrorAs(t, err, &unknown)
		}},
		"an agent whose certificate has expired": {peers("manager-m1"), peers("agent-expired"), func(t *testing.T, err error) {
			require.ErrorContains(t, err, "certificate has expired")
		}},
		"a manager whose certificate has expired": {peers("manager-expired"), peers("agent-n1"), refused},
		"an agent in place of a manager":          {peers("agent-n2"), peers("agent-n1"), refused},
		"an agent that asks, of another cluster":  {AsAgent(withCA(strangers("agent-n1"), peers("agent-n1"))), peers("agent-n1"), refused},
		"an agent that asks, but has expired":     {AsAgent(peers("agent-expired")), peers("agent-n1"), refused},
		"a manager without TLS":                   {nil, peers("agent-n1"), func(t *testing.T, err error) { require.Error(t, err) }},
		"an agent without TLS": {peers("manager-m1"), nil, func(t *testing.T, err error) {
			require.ErrorContains(t, err, "the agent may have no TLS certificates")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			dial, _ := agent(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { assert.Fail(t, "it was asked") }), c.agent)
			client := Client("n1", dial, c.manager)
			defer client.CloseIdleConnections()
			_, err := say(t, client, "hello")
			c.check(t, err)
		})
	}
}

func refused(t *testing.T, err error) {
	t.Helper()
	var refusal *RefusedError
	require.ErrorAs(t, err, &refusal)
	require.ErrorContains(t, err, "the agent of n1 does not accept this manager's certificate: ")
}

// withCA returns the configuration own, but with the CA of another.
func withCA(own, other func() (*tls.Config, error)) func() (*tls.Config, error) {
	return func() (*tls.Config, error) {
		config, err := load(own)
		if err != nil {
			return nil, err
		}
		trusted, err := other()
		config.RootCAs = trusted.RootCAs
		return config, err
	}
}

func TestAnAgentMayOnlySendTheRequestsForAgents(t *testing.T) {
	peers := issued(t, nil, []string{"n1", "n2"})
	dial, _ := agent(t, echo, peers("agent-n1"))
	client := Client("n1", dial, AsAgent(peers("agent-n2")))
	defer client.CloseIdleConnections()
	for request, want := range map[string]int{
		"reach": http.StatusOK, "hello": http.StatusForbidden, "reach/../leave": http.StatusForbidden,
	} {
		answer, err := client.Post(URL(request), "application/json", http.NoBody)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		assert.Equal(t, want, answer.StatusCode, request)
	}
}
