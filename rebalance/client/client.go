package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"mime"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// Client talks to one manager, or to the leader among several. Safe for concurrent use.
type Client struct {
	managers []manager
	// last selects the manager to try first; take it modulo len(managers) for the index. It is
	// incremented whenever that manager turns out to be down or not the leader.
	last *atomic.Int64
	// reason says why changes are being made: see [Client.WithReason]. Unless it is empty, it is
	// sent with every request.
	reason string
}

// manager has the address, token and HTTP client for one of the managers that a [Client] may talk
// to.
type manager struct {
	base  string
	where string
	token *string // a pointer, so that printing the struct doesn't show the token
	http  *http.Client
}

// silenceTimeout is the timeout for connecting, and the idle timeout of a streamed response.
const silenceTimeout = 10 * Heartbeat

// maxAnswer bounds an answer, or one line of a stream, in bytes.
const maxAnswer = 256 << 20

// UnreachableError means that no manager answers.
type UnreachableError struct {
	Where string
	Err   error
}

func (e *UnreachableError) Error() string {
	if certificate, ok := errors.AsType[*tls.CertificateVerificationError](e.Err); ok {
		return fmt.Sprintf("the certificate at %s is not trusted: %v", e.Where, certificate.Err)
	}
	if errors.Is(e.Err, fs.ErrPermission) { // the manager may well be running, so don't advise starting another
		text := fmt.Sprintf("no permission to open the manager's socket %s", e.Where)
		if owner := ownerOf(e.Where); owner != "" {
			text += ", which belongs to " + owner
		}
		return text
	}
	why := e.Err
	// Show only the errno, because the errors that wrap it would repeat the address.
	if errno := syscall.Errno(0); errors.As(why, &errno) {
		why = errno
	}
	return fmt.Sprintf("no manager answers at %s: %v", e.Where, why)
}

func (e *UnreachableError) Unwrap() error { return e.Err }

// NewSocketClient connects to a manager on a unix socket.
func NewSocketClient(path string) *Client {
	dialer := &net.Dialer{Timeout: silenceTimeout}
	return newClient("http://localhost", path, "", func(ctx context.Context, _, _ string) (net.Conn, error) {
		return dialer.DialContext(ctx, "unix", path)
	})
}

// NewTCPClient connects to a manager at host:port, with its token.
func NewTCPClient(addr, token string) *Client {
	return newClient("http://"+addr, addr, token, dialTCP)
}

// NewTLSClient is [NewTCPClient] for a manager that uses TLS. config says which
// certificates are trusted.
func NewTLSClient(addr, token string, config *tls.Config) *Client {
	c := newClient("https://"+addr, addr, token, dialTCP)
	c.managers[0].http.Transport.(*http.Transport).TLSClientConfig = config
	return c
}

func dialTCP(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, silenceTimeout)
	defer cancel()
	return resolve.System.Dial(ctx, network, addr)
}

// NewLeaderClient returns a client that talks to whichever of the given managers is the leader. It
// never contacts any other address, because its requests carry the token.
func NewLeaderClient(clients ...*Client) *Client {
	all := &Client{last: new(atomic.Int64)}
	for _, c := range clients {
		all.managers = append(all.managers, c.managers...)
	}
	return all
}

func newClient(base, where, token string, dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Client {
	return &Client{last: new(atomic.Int64), managers: []manager{{base: base, where: where, token: &token, http: &http.Client{
		// No proxy: requests and token are for the manager alone.
		Transport:     &http.Transport{DialContext: dial, DisableCompression: true, MaxIdleConns: 1, TLSHandshakeTimeout: silenceTimeout},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}}}
}

// WithReason returns a client that sends this reason with every change. The manager records the
// reason in its log, its event log and its reports. The new client shares its connections with c.
func (c *Client) WithReason(reason string) *Client {
	with := *c
	with.reason = reason
	return &with
}

// Close closes idle connections.
func (c *Client) Close() {
	for _, m := range c.managers {
		m.http.CloseIdleConnections()
	}
}

// Do sends any request, such as one that only a newer manager supports. The path must be complete,
// including [Prefix]. The argument in is sent as the JSON body, and the response is decoded into
// out. Either may be nil.
func (c *Client) Do(ctx context.Context, method, path string, in, out any) error {
	ctx, cancel := context.WithTimeoutCause(ctx, Longest+silenceTimeout, errSilent)
	defer cancel()
	answer, err := c.send(ctx, method, path, in)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswer))
	if err != nil {
		return c.noAnswer(ctx, err)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(body, out); err != nil {
		return fmt.Errorf("answer of %s %s: %w", method, path, err)
	}
	return nil
}

// IncompleteError means that the response is partial, because the manager could not collect all of
// the data.
type IncompleteError struct{ Why string }

func (e *IncompleteError) Error() string { return e.Why }

// Copy writes the response to any GET request to w, unchanged. It returns an *[IncompleteError] if
// the response is marked as incomplete.
func (c *Client) Copy(ctx context.Context, path string, w io.Writer) error {
	if w == nil {
		return errors.New("client: the writer is nil")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, Longest+silenceTimeout, errSilent)
	defer cancel()
	answer, err := c.send(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if _, err := io.Copy(w, answer.Body); err != nil {
		return c.noAnswer(ctx, err)
	}
	if why, err := strconv.Unquote(answer.Header.Get(IncompleteHeader)); err == nil {
		return &IncompleteError{why}
	}
	return nil
}

// livenessTimeout bounds the liveness check of one of several managers.
const livenessTimeout = 2 * time.Second

// send sends a request and returns the response if it is successful. The caller closes its body.
//
// With several managers, send checks that a manager is alive before it sends the request there. It
// only moves on to the next manager if that check fails, or if the manager refuses the request
// because it is a standby. In both cases the request has had no effect, so no request is carried
// out twice.
func (c *Client) send(ctx context.Context, method, path string, in any) (*http.Response, error) {
	names, _, _ := strings.Cut(path, "?")
	switch {
	case strings.Contains(names, "//") || (len(names) > 1 && strings.HasSuffix(names, "/")):
		// an empty name, probably from an unset variable in a script
		return nil, &Problem{Code: CodeBadRequest, Text: "a name is empty"}
	case len(c.managers) == 0:
		return nil, errors.New("the client has no manager address")
	case len(c.managers) == 1:
		return c.ask(ctx, c.managers[0], method, path, in)
	}
	for _, m := range c.managers {
		// Start all name lookups now, so that slow ones run in parallel.
		resolve.System.Check(ctx, m.where)
	}
	var errs []error
	for range c.managers {
		last := c.last.Load()
		m := c.manager()
		resolve.System.Await(ctx, m.where)
		alive, cancel := context.WithTimeoutCause(ctx, livenessTimeout, errSilent)
		answer, err := c.ask(alive, m, http.MethodGet, "/healthz", nil)
		if err == nil {
			_ = answer.Body.Close() // this was only a liveness check
		}
		cancel()
		if err == nil {
			answer, err = c.ask(ctx, m, method, path, in)
			if refused, ok := errors.AsType[*Problem](err); !ok || refused.Code != CodeNotLeader {
				return answer, err
			}
			err = fmt.Errorf("%s: %w", m.where, err)
		}
		errs = append(errs, err)
		c.last.CompareAndSwap(last, last+1)
	}
	return nil, errors.Join(errs...)
}

// manager returns the manager to ask next.
func (c *Client) manager() manager { return c.managers[c.last.Load()%int64(len(c.managers))] }

// ask sends a request to one manager.
func (c *Client) ask(ctx context.Context, m manager, method, path string, in any) (*http.Response, error) {
	var body io.Reader
	if in != nil {
		text, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(text)
	}
	request, err := http.NewRequestWithContext(ctx, method, m.base+path, body)
	if err != nil {
		return nil, err
	}
	if c.reason != "" {
		query := request.URL.Query()
		query.Set(ReasonKey, c.reason)
		request.URL.RawQuery = query.Encode()
	}
	request.Header.Set("Content-Type", "application/json")
	if *m.token != "" {
		request.Header.Set("Authorization", "Bearer "+*m.token)
	}
	answer, err := m.http.Do(request)
	if err != nil {
		return nil, c.noAnswer(ctx, err)
	}
	if answer.StatusCode >= http.StatusMultipleChoices {
		defer answer.Body.Close()
		return nil, refusal(answer, m.where)
	}
	return answer, nil
}

// noAnswer is the error for a request without a complete answer.
func (c *Client) noAnswer(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause == errSilent { //nolint:errorlint // a cause is never wrapped
		err = errSilent
	} else if cause == context.DeadlineExceeded { //nolint:errorlint // any other cause has a text of its own
		return lateError{c.manager().where}
	} else if cause != nil {
		return cause
	}
	return &UnreachableError{Where: c.manager().where, Err: err}
}

// lateError means that the caller's deadline has passed before a manager answered.
type lateError struct{ where string }

func (e lateError) Error() string { return "the manager at " + e.where + " has not answered in time" }
func (lateError) Unwrap() error   { return context.DeadlineExceeded }

// refusal decodes an error answer.
func refusal(answer *http.Response, where string) error {
	text, err := io.ReadAll(io.LimitReader(answer.Body, 1<<20))
	if err != nil {
		return &UnreachableError{Where: where, Err: fmt.Errorf("status %s: %w", answer.Status, err)}
	}
	var body Refusal
	kind, _, _ := mime.ParseMediaType(answer.Header.Get("Content-Type"))
	if kind == "application/json" && json.Unmarshal(text, &body) == nil && body.Error != nil {
		if body.Error.Code == CodeNotFound && body.Error.Field == "path" {
			body.Error.Text += "; if the manager's release is older than this program's, upgrade it"
		}
		return body.Error
	}
	switch answer.StatusCode {
	case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout: // a manager would have sent JSON
		return &UnreachableError{
			Where: where, Err: fmt.Errorf("a proxy answers with %d %s", answer.StatusCode, http.StatusText(answer.StatusCode)),
		}
	}
	return &Problem{Code: CodeFailed, Text: "status " + answer.Status + ": " + strings.TrimSpace(string(text[:min(len(text), 200)]))}
}

// errSilent means that the manager stopped sending.
var errSilent = errors.New("it stopped answering")

// stream yields the objects of a streamed answer. If it yields an error, the sequence ends there,
// and the rest of the answer is unknown.
func stream[T any](ctx context.Context, c *Client, path string) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silence := time.AfterFunc(silenceTimeout, func() { cancel(errSilent) })
		defer silence.Stop()

		var none T
		answer, err := c.send(ctx, http.MethodGet, Prefix+path, nil)
		if err != nil {
			yield(none, err)
			return
		}
		defer answer.Body.Close()
		for lines := json.NewDecoder(activityReader{answer.Body, func() { silence.Reset(silenceTimeout) }}); ; {
			var line T
			switch err := lines.Decode(&line); {
			case errors.Is(err, io.EOF):
				return
			case err != nil:
				yield(none, c.noAnswer(ctx, err))
				return
			}
			silence.Stop() // time spent in the caller doesn't count as silence
			if !yield(line, nil) {
				return
			}
			silence.Reset(silenceTimeout)
		}
	}
}

// activityReader calls onData whenever it reads any data, including the empty lines of a stream.
type activityReader struct {
	io.Reader
	onData func()
}

func (r activityReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		r.onData()
	}
	return n, err
}
