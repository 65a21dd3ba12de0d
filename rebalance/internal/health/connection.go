package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
)

// Endpoint returns how to connect to a node; ok is false if there is no such node.
type Endpoint func(node string) (endpoint kv.Endpoint, ok bool)

// errGone means that a node is no longer a member, or has another address.
var errGone = errors.New("the node is gone")

// Connector returns a function that connects to KV nodes, for use as [Options].Connect. The
// duration is how long a node may be silent before it counts as frozen, and should equal
// [Options].Frozen. The [IdleSince] function may be nil.
//
// If a node accepts a connection but doesn't answer, the attempt keeps waiting, so that the
// [Monitor] notices at once when the node recovers.
func Connector(find Endpoint, frozen time.Duration, idle IdleSince) func(ctx context.Context, node string) (Connection, error) {
	return func(ctx context.Context, node string) (Connection, error) {
		endpoint, ok := find(node)
		if !ok {
			return nil, errGone
		}
		dial := endpoint.Dial
		if dial == nil {
			dial = new(net.Dialer).DialContext
		}
		endpoint.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			// Time out before the node would count as frozen, so that an unreachable address is not
			// mistaken for a frozen node.
			ctx, cancel := context.WithTimeout(ctx, frozen*4/5)
			defer cancel()
			return dial(ctx, network, addr)
		}
		endpoint.StepTimeout = 3 * frozen
		client, err := kv.Connect(ctx, endpoint, "")
		if err != nil {
			return nil, err
		}
		return &connection{Client: client, endpoint: endpoint, node: node, idle: idle, current: func() bool {
			now, ok := find(node)
			return ok && now.Addr == endpoint.Addr
		}}, nil
	}
}

// connection implements [Connection].
type connection struct {
	*kv.Client
	endpoint kv.Endpoint
	// current reports whether the node still has the address that this connection was opened to.
	current func() bool
	node    string
	idle    IdleSince

	// These fields are only used by the checks of the buckets, one goroutine at a time.
	//
	// For each idle bucket that the node is known to serve, loaded holds the time at which the
	// bucket became idle. A check skips the bucket as long as that time is unchanged.
	usage  usageReader
	loaded map[string]time.Time

	mu     sync.Mutex
	closed bool
	// buckets is a second connection, which queries the buckets one after another. These requests
	// may be slow.
	buckets *kv.Client
}

// Format prints the node for every verb, so that fmt never prints the password.
func (c *connection) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "health connection to %v", c.endpoint)
}

// Close closes both connections.
func (c *connection) Close() error {
	c.mu.Lock()
	buckets := c.buckets
	c.closed = true
	c.mu.Unlock()
	if buckets != nil {
		_ = buckets.Close()
	}
	return c.Client.Close()
}

func (c *connection) Noop(ctx context.Context) error {
	if !c.current() {
		return errGone
	}
	_, err := c.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpNoop})
	return err
}

func (c *connection) Version(ctx context.Context) (string, error) {
	answer, err := c.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpVersion})
	if err != nil || answer.Status() != mcbp.StatusSuccess {
		return "", err
	}
	return printableText(answer.Value()), nil
}

// bucket selects the named bucket on the c.buckets connection, which it opens if necessary, and
// returns that connection. Only one goroutine may use it at a time.
func (c *connection) bucket(ctx context.Context, name string) (*kv.Client, error) {
	c.mu.Lock()
	client := c.buckets
	c.mu.Unlock()
	if client == nil || client.Err() != nil {
		var err error
		if client, err = kv.Connect(ctx, c.endpoint, ""); err != nil {
			return nil, err
		}
		c.mu.Lock()
		c.buckets = client
		closed := c.closed
		c.mu.Unlock()
		if closed {
			_ = client.Close()
		}
	}
	return client, client.SelectBucket(ctx, name)
}

func (c *connection) Unready(ctx context.Context, buckets []string) (map[string]bool, error) {
	loading, loaded := map[string]bool{}, map[string]time.Time{}
	for _, name := range buckets {
		since := c.idleSince(ctx, name)
		if !since.IsZero() && since.Equal(c.loaded[name]) { // if it had been deleted since, the engine would have disconnected its worker
			loaded[name] = since
			continue
		}
		client, err := c.bucket(ctx, name)
		var warmup kv.Warmup
		if err == nil {
			warmup, err = client.Warmup(ctx)
		}
		switch {
		case err == nil && warmup.OutOfMemory:
			usage, err := ReadUsage(ctx, client)
			if err != nil {
				return nil, err
			}
			return nil, &Trouble{Problem: cluster.NodeWarmupOOM, Reason: whyOutOfMemory(name, usage.Memory)}
		case err == nil && !warmup.Complete:
			loading[name] = true
		case errors.Is(err, mcbp.StatusKeyNotFound), errors.Is(err, mcbp.StatusConfigOnly):
			// Nodes return these errors both for a missing bucket and for one that they have just
			// begun to load. The bucket's details tell the two apart.
			details, err := client.BucketDetails(ctx, name)
			loading[name] = err == nil && details.Type != "ClusterConfigOnly"
		case err != nil:
			return nil, err
		default:
			loaded[name] = since
		}
	}
	c.loaded = loaded
	return loading, nil
}

// whyOutOfMemory explains why an engine has run out of memory while loading a bucket's keys. There
// are two causes, which the memory usage tells apart. If the keys didn't fit, the usage is close to
// the quota. If a file is damaged, the usage isn't close to the quota: the engine has read a wrong
// length from the file, and has only briefly allocated that much memory.
func whyOutOfMemory(bucket string, m Memory) string {
	const effect = "so clients would be told that documents don't exist"
	if m.Quota/2 < m.Used && m.Used < m.Quota/2*3 {
		return fmt.Sprintf("the keys of bucket %q did not fit its quota, %s: raise the quota, then restart the engine", bucket, effect)
	}
	return fmt.Sprintf("it ran out of memory while loading the keys of bucket %q, %s. The keys don't fill the quota: "+
		"if you have just raised that, restart the engine; otherwise look for a damaged file in the engine's log", bucket, effect)
}

func (c *connection) Usage(ctx context.Context, buckets []string) (map[string]Usage, error) {
	all, err := c.usage.read(ctx, c, buckets)
	for name, usage := range all {
		if usage.Disk.Unwritten == 0 { // a guardrail is lifted when no change is waiting
			continue
		}
		details, err := c.BucketDetails(ctx, name)
		if err != nil && !errors.Is(err, mcbp.StatusNoAccess) {
			return nil, err
		}
		usage.Disk.HasGuardrail = details.HasDiskGuardrail()
		all[name] = usage
	}
	return all, err
}

func (c *connection) stats(ctx context.Context, bucket string) (statistics, error) {
	client, err := c.bucket(ctx, bucket)
	if err != nil {
		return nil, err
	}
	return readStats(ctx, client)
}

func (c *connection) failures(ctx context.Context, bucket string) (statistics, error) {
	client, err := c.bucket(ctx, bucket)
	if err != nil {
		return nil, err
	}
	stats := statistics{}
	return stats, client.Stats(ctx, "disk-failures", stats.record)
}

func (c *connection) idleSince(ctx context.Context, bucket string) time.Time {
	if c.idle == nil {
		return time.Time{}
	}
	return c.idle(ctx, bucket, c.node)
}

// Machine has nothing to report, because engines have no statistics about their machines.
func (c *connection) Machine(context.Context) (*Report, error) {
	return nil, nil // no report
}

// printableText returns the printable characters of a text from a node, and shortens it.
func printableText(word []byte) string {
	return strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, string(word[:min(len(word), 64)]))
}

// Trouble is why a node could not be checked. Agents return it as an error.
type Trouble struct {
	Problem cluster.NodeProblem `json:"problem"`
	Reason  string              `json:"reason,omitempty"`
	// Stopping means that the engine has been told to shut down. Only agents know that.
	Stopping bool `json:"stopping,omitempty"`
	// Exited means that the agent has proof that the engine's process has ended.
	Exited bool `json:"exited,omitempty"`
}

func (e *Trouble) Error() string {
	if e.Reason == "" {
		return "the engine does not answer"
	}
	return e.Reason
}

// Diagnose returns why an attempt to connect has failed.
func Diagnose(err error) Trouble {
	if known, ok := errors.AsType[*Trouble](err); ok {
		return *known
	} else if errors.Is(err, resolve.ErrUnresolved) {
		return Trouble{Problem: cluster.NodeUnresolved, Reason: err.Error()}
	}
	var (
		refused   *kv.ConnectError
		login     *kv.AuthError
		malformed *mcbp.MalformedError
		protocol  *kv.ProtocolError
		name      *net.DNSError
	)
	timeout := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case errors.As(err, &refused):
	case timeout:
		return Trouble{Problem: cluster.NodeFrozen}
	default:
		return Trouble{Problem: cluster.NodeOther, Reason: err.Error()}
	}
	at, cause := refused.Addr, refused.Err
	switch {
	case errors.Is(cause, syscall.ECONNREFUSED):
		return Trouble{
			Problem: cluster.NodeRefused, Reason: fmt.Sprintf("nothing listens on %s: the engine is not running, or has another port", at),
		}
	case errors.As(cause, &name):
		return Trouble{Problem: cluster.NodeUnreachable, Reason: fmt.Sprintf("the address %s is unknown: %v", at, name)}
	case refused.Step == kv.StepDial && timeout:
		return Trouble{
			Problem: cluster.NodeUnreachable,
			Reason:  fmt.Sprintf("no answer from %s: the machine is down, or a firewall is in the way", at),
		}
	case refused.Step == kv.StepDial:
		return Trouble{Problem: cluster.NodeUnreachable, Reason: fmt.Sprintf("%s cannot be reached: %v", at, cause)}
	case timeout:
		return Trouble{Problem: cluster.NodeFrozen} // the state machine adds the time
	case errors.As(cause, &malformed) && greeting(malformed) != "":
		return Trouble{
			Problem: cluster.NodeForeign, Reason: fmt.Sprintf("the service on %s is not a KV engine: it sent %q", at, greeting(malformed)),
		}
	case errors.As(cause, &malformed), errors.As(cause, &protocol):
		return Trouble{Problem: cluster.NodeForeign, Reason: fmt.Sprintf("the service on %s is not a KV engine: %v", at, cause)}
	case refused.Step != kv.StepTLS && kv.MayReturn(err) && !errors.As(cause, new(mcbp.Status)):
		return Trouble{
			Problem: cluster.NodeRefused, Reason: fmt.Sprintf("%s closes connections: the engine is starting or shutting down", at),
		}
	case refused.Step == kv.StepTLS:
		return Trouble{Problem: cluster.NodeTLS, Reason: fmt.Sprintf("TLS with %s failed: %v", at, cause)}
	case errors.As(cause, &login) && errors.Is(cause, mcbp.StatusAuthError):
		return Trouble{Problem: cluster.NodeLogin, Reason: fmt.Sprintf("%s refuses the user %q or its password", at, login.User)}
	case refused.Step == kv.StepSASL:
		return Trouble{Problem: cluster.NodeLogin, Reason: fmt.Sprintf("login at %s failed: %v", at, cause)}
	}
	return Trouble{Problem: cluster.NodeOther, Reason: fmt.Sprintf("%s: %v", at, err)}
}

// greeting returns the malformed header in e as text, or "" if it isn't text. A textual header
// shows that the address belongs to some service other than a KV engine.
func greeting(e *mcbp.MalformedError) string {
	text, _, _ := strings.Cut(string(e.Header[:]), "\r")
	if text = strings.TrimRight(text, "\x00\n"); len(text) < 4 || printableText([]byte(text)) != text {
		return ""
	}
	return text
}
