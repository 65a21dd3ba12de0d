package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/client"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const token = "0123456789abcdef"

func answer(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(body); err != nil {
		panic(err)
	}
}

// answering is a client of a server with this handler.
func answering(t *testing.T, handler http.HandlerFunc) *client.Client {
	t.Helper()
	server := httptest.NewServer(handler)
	api := client.NewTCPClient(strings.TrimPrefix(server.URL, "http://"), token)
	t.Cleanup(func() {
		api.Close()
		server.Close()
	})
	return api
}

func TestAClientSendsItsTokenButNeverPrintsIt(t *testing.T) {
	api := answering(t, func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "Bearer "+token, r.Header.Get("Authorization"))
		answer(w, http.StatusOK, "fine")
	})
	var out string
	require.NoError(t, api.Do(t.Context(), http.MethodGet, "/", nil, &out))
	assert.Equal(t, "fine", out)
	for _, verb := range []string{"%v", "%+v", "%#v"} {
		assert.NotContains(t, fmt.Sprintf(verb, api), token)
	}
}

// nowhere refuses connections. A port that was just closed may already belong to another test.
const nowhere = "127.0.0.1:1"

func TestAnAbsentManagerIsUnreachable(t *testing.T) {
	api := client.NewTCPClient(nowhere, token)
	err := api.Do(t.Context(), http.MethodGet, "/", nil, nil)
	var unreachable *client.UnreachableError
	require.ErrorAs(t, err, &unreachable)
	assert.Equal(t, nowhere, unreachable.Where)

	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errEnough)
	require.ErrorIs(t, api.Do(ctx, http.MethodGet, "/", nil, nil), errEnough, "whoever gave up says why")
}

// An operator who reads "no manager" would start a second one.
func TestASocketOfAnotherUserIsNotReportedAsAMissingManager(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.sock")
	err := &client.UnreachableError{
		Where: path, Err: &net.OpError{Op: "dial", Net: "unix", Err: os.NewSyscallError("connect", syscall.EACCES)},
	}
	me, failed := user.Current()
	require.NoError(t, failed)
	require.EqualError(t, err, "no permission to open the manager's socket "+path+", which belongs to "+me.Username)
}

var errEnough = errors.New("enough")

func TestResponsesFromNonManagersAreErrors(t *testing.T) {
	for body, want := range map[string]string{
		"<html>proxy</html>": "status 404 Not Found: <html>proxy</html>",
		"{}":                 "status 404 Not Found: {}",
		`{"error": null}`:    "status 404 Not Found",
	} {
		api := answering(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusNotFound)
			_, _ = w.Write([]byte(body))
		})
		require.ErrorContains(t, api.Do(t.Context(), http.MethodGet, "/", nil, nil), want)
	}
	api := answering(t, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://example.com", http.StatusFound)
	})
	require.ErrorContains(t, api.Do(t.Context(), http.MethodGet, "/", nil, nil), "status 302", "the token is for nobody else")
}

func TestAnUnknownRouteSuggestsAnUpgrade(t *testing.T) {
	const unknown, missing = "there is no GET /a b", `bucket "b": does not exist`
	for text, want := range map[string]client.Problem{
		unknown: {Text: unknown + "; if the manager's release is older than this program's, upgrade it", Field: "path", Value: "/a b"},
		missing: {Text: missing},
	} {
		want.Code = client.CodeNotFound
		api := answering(t, func(w http.ResponseWriter, _ *http.Request) {
			sent := want
			sent.Text = text
			answer(w, http.StatusNotFound, client.Refusal{Error: &sent})
		})
		var problem *client.Problem
		require.ErrorAs(t, api.Do(t.Context(), http.MethodGet, "/a%20b?c=d", nil, nil), &problem)
		assert.Equal(t, &want, problem)
	}
}

func TestProxyGatewayErrorsMeanManagerIsUnreachable(t *testing.T) {
	for _, status := range []int{http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout} {
		api := answering(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			_, _ = w.Write([]byte("<html>proxy</html>"))
		})
		_, err := api.Status(t.Context())
		var unreachable *client.UnreachableError
		require.ErrorAs(t, err, &unreachable)
		assert.Contains(t, err.Error(), http.StatusText(status))
		assert.NotContains(t, err.Error(), "<html>")
	}
}

func TestAnIncompleteAnswerIsAnError(t *testing.T) {
	const why = "node n1:\nno answer – yet"
	api := answering(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(client.IncompleteHeader, strconv.QuoteToASCII(why))
		_, _ = w.Write([]byte("the rest"))
	})
	var text strings.Builder
	require.EqualError(t, api.Copy(t.Context(), "/", &text), why)
	assert.Equal(t, "the rest", text.String())
}

// The stream of a killed manager ends anywhere, possibly between two lines.
func TestATruncatedStreamIsAnError(t *testing.T) {
	for _, rest := range []string{"", `{"progr`} {
		api := answering(t, func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write([]byte(`{"progress":{"moves_planned":3}}` + "\n" + rest))
		})
		var heard []int
		var last error
		for update, err := range api.Follow(t.Context(), "abc") {
			if last = err; err == nil {
				heard = append(heard, update.Progress.MovesPlanned)
			}
		}
		assert.Equal(t, []int{3}, heard)
		var unreachable *client.UnreachableError
		require.ErrorAs(t, last, &unreachable)
	}
}

// A hanging manager is noticed: with a stream open, in the middle of an answer, or before it.
func TestUnresponsiveManagerTimesOut(t *testing.T) {
	follow := func(ctx context.Context, api *client.Client) (last error) {
		for _, err := range api.Follow(ctx, "abc") {
			last = err
		}
		return last
	}
	ask := func(ctx context.Context, api *client.Client) error {
		return api.Do(ctx, http.MethodGet, "/", nil, nil)
	}
	for name, c := range map[string]struct {
		message string
		ask     func(context.Context, *client.Client) error
		after   time.Duration
	}{
		"stream": {
			message: "HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\n\r\n" + `{"progress":{}}` + "\n",
			ask:     follow, after: 20 * time.Second,
		},
		"half an answer": {message: "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n{", ask: ask, after: client.Longest + 20*time.Second},
		"no answer":      {ask: ask, after: client.Longest + 20*time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ours, theirs := net.Pipe()
				defer theirs.Close()
				api := client.NewClientOn(func(context.Context, string, string) (net.Conn, error) { return ours, nil })
				go func() {
					buffer := make([]byte, 4096)
					_, _ = theirs.Read(buffer)
					_, _ = theirs.Write([]byte(c.message))
				}()
				began := time.Now()
				err := c.ask(t.Context(), api)
				var unreachable *client.UnreachableError
				require.ErrorAs(t, err, &unreachable)
				require.ErrorContains(t, err, "it stopped answering")
				assert.Equal(t, c.after, time.Since(began))
				api.Close()
			})
		})
	}
}

// The caller may take long over a line, as a pager does.
func TestASlowReaderDoesNotTimeOutTheStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		api := client.NewClientOn(func(context.Context, string, string) (net.Conn, error) { return ours, nil })
		defer api.Close()
		go func() {
			buffer := make([]byte, 4096)
			_, _ = theirs.Read(buffer)
			_, _ = theirs.Write([]byte("HTTP/1.1 200 OK\r\nContent-Type: application/x-ndjson\r\n\r\n" + `{"progress":{}}` + "\n"))
			_, _ = theirs.Write([]byte(`{"report":{}}` + "\n"))
		}()
		lines := 0
		for _, err := range api.Follow(t.Context(), "abc") {
			require.NoError(t, err)
			lines++
			<-time.After(time.Hour)
		}
		assert.Equal(t, 2, lines)
	})
}

func TestClientFindsTheLeadingManager(t *testing.T) {
	t.Parallel()
	var asked [3]atomic.Int32
	times := func() [3]int32 { return [3]int32{asked[0].Load(), asked[1].Load(), asked[2].Load()} }
	alive := func(i int, work http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/healthz" {
				answer(w, http.StatusOK, "ok")
				return
			}
			asked[i].Add(1)
			work(w, r)
		}
	}
	waits := answering(t, alive(0, refuses(client.CodeNotLeader)))
	nobody := client.NewTCPClient(nowhere, token)
	leads := answering(t, alive(1, says("fine")))
	all := client.NewLeaderClient(waits, nobody, leads)
	for range 2 {
		var out string
		require.NoError(t, all.Do(t.Context(), http.MethodPost, "/janitor", nil, &out))
		assert.Equal(t, "fine", out)
	}
	assert.Equal(t, [3]int32{1, 2, 0}, times(), "the second time it is asked first")

	err := client.NewLeaderClient(waits, nobody).Do(t.Context(), http.MethodGet, "/", nil, nil)
	var refused *client.Problem
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, client.CodeNotLeader, refused.Code)
	var unreachable *client.UnreachableError
	require.ErrorAs(t, err, &unreachable)

	// Whether this was carried out is not known, so the request must not go to another manager.
	cut := answering(t, alive(2, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	require.ErrorAs(t, client.NewLeaderClient(cut, leads).Do(t.Context(), http.MethodPost, "/", nil, nil), &unreachable)
	assert.Equal(t, [3]int32{2, 2, 1}, times())
}

func TestTheCallersDeadlineNamesTheManager(t *testing.T) {
	api := answering(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	_, err := api.Status(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	assert.Regexp(t, `^the manager at \S+ has not answered in time$`, err.Error())
}
