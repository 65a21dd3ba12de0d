package kv

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	// maxAnswerBody is the maximum size of an answer's body, in bytes: enough for a 20 MiB document
	// and its metadata, plus headroom.
	maxAnswerBody = 32 << 20
	// maxBacklog bounds the unread answers of one call, in bytes.
	maxBacklog = 64 << 20
	// maxAbandoned is the maximum number of abandoned calls that may be unanswered. A node that
	// exceeds it is considered unresponsive.
	maxAbandoned = 4096
	// sendQueue is how many requests can wait for the socket; after that, callers block.
	sendQueue = 256
	// defaultSendTimeout is how long writing sendChunk bytes may take.
	defaultSendTimeout = 30 * time.Second
	sendChunk          = 64 << 10
	ioBuffer           = 32 << 10
)

// clientFeatures are requested by a [Client]. JSON is required, because topologies are
// sent as JSON.
var clientFeatures = hello{
	agent:   "shearpin:manager",
	want:    []mcbp.Feature{mcbp.FeatureMutationSeqno, mcbp.FeatureXerror, mcbp.FeatureSelectBucket, mcbp.FeatureJSON},
	mayLack: []mcbp.Feature{mcbp.FeatureMutationSeqno, mcbp.FeatureXerror, mcbp.FeatureSelectBucket},
}

// Client is a connection for commands. Safe for concurrent use: requests are pipelined, and answers
// are matched by opaque.
//
// Every call returns when its context ends. The request may have been sent by then, and may still
// be executed. The late answer is dropped, and the request's opaque is not reused until that answer
// has arrived. When the connection breaks or is closed, all calls fail at once with an error that
// wraps [ErrClosed] and the cause. A client does not reconnect; a [Session] does.
type Client struct {
	node string
	conn net.Conn
	send chan []byte
	done chan struct{}
	wg   task.Group
	// redact removes login secrets from a read error. A peer may echo them, and the error for a
	// malformed frame would then quote them.
	redact func(error) error
	// bucket is the bucket that was selected when connecting. [Client.DownloadSnapshot] uses it,
	// along with engineTLS and noDownload.
	bucket     string
	engineTLS  TLSPaths
	noDownload error
	// transferred is the total size of the requests written and the replies read, in bytes.
	transferred atomic.Uint64
	// firstWaiting is the function that was passed to [Client.HoldBack], or nil. If it is set, any
	// call but a STAT acquires sendLock before it sends. A request that may block inside the engine
	// keeps the lock until it is answered, which holds those calls back.
	firstWaiting atomic.Pointer[func([]mcbp.Packet) int]
	sendLock     chan struct{}

	mu         sync.Mutex
	calls      map[mcbp.Opaque]*call
	abandoned  int
	busySince  time.Time
	lastAnswer time.Time
	next       uint32
	err        error
	// abandonedKeys counts the requests for each key in the abandoned calls.
	abandonedKeys map[string]int
	// unsettled are the abandoned calls that [Client.Settled] waits for, oldest first.
	unsettled []*call
	// config is the latest cluster configuration that came with a NOT_MY_VBUCKET. Every such answer
	// includes a configuration, which may be megabytes long, so the errors share this one copy.
	config []byte
}

// call is a request that is waiting for its answers, or a batch of requests with the same opcode
// that wait together.
type call struct {
	op    mcbp.Opcode
	multi bool // STAT: many answers, the last one with an empty key
	// first is the opaque of the first request. The remaining requests have consecutive opaques.
	first uint32
	// requests belongs to the caller, so it is set to nil when the call is abandoned. From then on,
	// the field keys holds a copy of the document keys, for the bookkeeping behind
	// [Client.HasAbandoned].
	requests []mcbp.Packet
	keys     []string

	// The following fields are guarded by Client.mu. open is the number of requests that have not
	// been completely answered. answers holds the replies that the caller has not read yet. For a
	// STAT, one element may contain several consecutive frames.
	open      int
	answers   []mcbp.Frame
	bytes     int
	abandoned bool
	overrun   bool // there were too many answers; they are lost
	// holdsSendLock means that the call keeps Client.sendLock until its last answer arrives.
	holdsSendLock bool
	// These two fields are set when the caller gives up on the call. settled is closed once the
	// node has finished the call, or the connection has ended. lastOpaque is the last opaque that
	// the client had issued, which tells us which calls began afterwards.
	settled    chan struct{}
	lastOpaque uint32

	ready chan struct{} // signalled when the caller has work to do
}

// Connect connects to a node and selects bucket, unless the name is empty. Errors are
// *[ConnectError].
func Connect(ctx context.Context, ep Endpoint, bucket string) (*Client, error) {
	h, err := connect(ctx, &ep, bucket, clientFeatures)
	if err != nil {
		return nil, err
	}
	c := &Client{
		node:     ep.Node,
		conn:     h.conn,
		send:     make(chan []byte, sendQueue),
		done:     make(chan struct{}),
		sendLock: make(chan struct{}, 1),
		calls:    make(map[mcbp.Opaque]*call), abandonedKeys: map[string]int{},
		// A func, so that formatting the client cannot print the secrets.
		redact: h.secrets.redact,
		bucket: bucket, engineTLS: ep.EngineTLS, noDownload: ep.checkDownload(),
	}
	c.wg.Start(c.read, c.fail)
	c.wg.Start(func() error { return c.write(cmp.Or(ep.SendTimeout, defaultSendTimeout)) }, c.fail)
	return c, nil
}

// Close closes the connection and waits for its goroutines. It returns nil even if the connection
// was broken. Requests that are still in the buffer of a TCP socket are discarded.
func (c *Client) Close() error {
	c.fail(nil)
	c.wg.Wait()
	return nil
}

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.done }

// Err returns nil while the connection is open. Afterwards it returns an error that wraps
// [ErrClosed] and says why the connection ended.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Transferred returns how many bytes of requests have been written and of answers have been read.
// It distinguishes a slow call from one that hangs.
func (c *Client) Transferred() uint64 { return c.transferred.Load() }

// Abandoned returns the number of calls whose callers have given up, for example because their
// context ended, and that the node has not answered yet. The node may still execute them. The
// result is 0 once the connection has ended.
func (c *Client) Abandoned() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0
	}
	return c.abandoned
}

// WaitingSince returns the time since which the client has been waiting to hear from the node. That
// is the time of the last reply, or the time at which the client last went from idle to having a
// request outstanding, whichever is later. Requests whose callers have given up count as
// outstanding. If none is outstanding, it returns the zero time.
func (c *Client) WaitingSince() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case len(c.calls) == 0:
		return time.Time{}
	case c.lastAnswer.After(c.busySince):
		return c.lastAnswer
	}
	return c.busySince
}

// HasAbandoned reports whether an abandoned call, which the node may still execute, includes a
// request for key. See [Client.Abandoned].
func (c *Client) HasAbandoned(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err == nil && c.abandonedKeys[key] > 0
}

// Settled returns a channel that is closed once the node has finished every call that has been
// abandoned so far (see [Client.Abandoned]), or once the connection has ended. Settled makes no
// request to the node.
func (c *Client) Settled() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.unsettled) > 0 {
		return c.unsettled[len(c.unsettled)-1].settled
	}
	settled := make(chan struct{})
	close(settled)
	return settled
}

// settleWhile removes calls from the front of c.unsettled for as long as isFinished returns true,
// and wakes anyone who is waiting for them in [Client.Settled]. The caller holds mu.
func (c *Client) settleWhile(isFinished func(*call) bool) {
	for len(c.unsettled) > 0 && isFinished(c.unsettled[0]) {
		close(c.unsettled[0].settled)
		c.unsettled[0], c.unsettled = nil, c.unsettled[1:]
	}
}

// LastAnswer returns when the node last answered any request, or the zero time.
func (c *Client) LastAnswer() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastAnswer
}

// fail ends the connection; only the first cause is kept. A nil cause is an orderly close.
func (c *Client) fail(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	if len(c.calls) > 0 {
		if crash := task.Guard(nil, func() error { discardUnsent(c.conn); return nil }); crash != nil {
			cause = errors.Join(cause, crash)
		}
	}
	c.err = &closedError{node: c.node, cause: cause}
	c.calls = nil
	c.settleWhile(func(*call) bool { return true })
	close(c.done)
	Abort(c.conn)
}

// discardUnsent keeps the kernel from delivering requests after conn is closed. They could arrive
// minutes later, and undo what the caller has done on a new connection.
func discardUnsent(conn net.Conn) {
	for {
		switch c := conn.(type) {
		case interface{ SetLinger(seconds int) error }:
			_ = c.SetLinger(0) // only fails if the socket is closed already
			return
		case interface{ NetConn() net.Conn }:
			conn = c.NetConn()
		default:
			return
		}
	}
}

// Do sends a request and returns its answer, regardless of the status. It sets the opaque. Use it
// only for commands with exactly one answer.
func (c *Client) Do(ctx context.Context, p *mcbp.Packet) (mcbp.Frame, error) {
	answers, err := c.DoAll(ctx, []mcbp.Packet{*p})
	if err != nil {
		return nil, err
	}
	return answers[0], nil
}

// DoAll pipelines requests that all have the same opcode, and returns their answers in the same
// order, regardless of the statuses. It sets the opaques. For many small requests, this is much
// cheaper than calling [Client.Do] for each. After an error, any of the requests may or may not
// have been executed. The error is [ErrBacklog] if the answers exceed 64 MiB in total. Use DoAll
// only for commands with exactly one answer. A request that can't be encoded is an error.
func (c *Client) DoAll(ctx context.Context, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	if len(requests) == 0 {
		return nil, nil
	}
	if firstWaiting := c.firstWaiting.Load(); firstWaiting != nil {
		return c.doInParts(ctx, requests, *firstWaiting)
	}
	call, err := c.begin(ctx, requests, false)
	if err != nil {
		return nil, err
	}
	return c.collect(ctx, call)
}

// collect waits for the answers to call, and puts them in the order of its requests.
func (c *Client) collect(ctx context.Context, call *call) ([]mcbp.Frame, error) {
	answers, err := c.wait(ctx, call)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(answers, func(a, b mcbp.Frame) int {
		return cmp.Compare(a.Opaque().Uint32()-call.first, b.Opaque().Uint32()-call.first)
	})
	return answers, nil
}

// begin registers a call and passes its requests to the writer.
func (c *Client) begin(ctx context.Context, requests []mcbp.Packet, multi bool) (*call, error) {
	if err := ctx.Err(); err != nil {
		return nil, context.Cause(ctx)
	}
	for i := range requests {
		if err := requests[i].Validate(); err != nil {
			return nil, err
		}
	}
	call := &call{
		op: requests[0].Opcode, multi: multi, open: len(requests), requests: requests,
		answers: make([]mcbp.Frame, 0, len(requests)), ready: make(chan struct{}, 1),
	}
	if err := c.register(call); err != nil {
		return nil, err
	}
	size := 0
	for i := range requests {
		size += requests[i].Len()
	}
	frames := sendBuffer(size)
	for i := range requests {
		request := requests[i]
		request.Opaque = mcbp.OpaqueFromUint32(call.first + uint32(i))
		frames = request.Append(frames)
	}
	select {
	case c.send <- frames:
		return call, nil
	case <-c.done:
		return nil, c.Err()
	case <-ctx.Done():
		c.forget(call) // never sent, so no answer will come
		return nil, context.Cause(ctx)
	}
}

// register gives a call one unused opaque for each of its requests. They are consecutive.
func (c *Client) register(call *call) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	if len(c.calls) == 0 {
		c.busySince = time.Now()
	}
	call.first = c.next + 1
	for at := call.first; at-call.first < uint32(call.open); at++ {
		if _, taken := c.calls[mcbp.OpaqueFromUint32(at)]; taken {
			call.first = at + 1
		}
	}
	for i := range uint32(call.open) {
		c.calls[mcbp.OpaqueFromUint32(call.first+i)] = call
	}
	c.next = call.first + uint32(call.open) - 1
	return nil
}

func (c *Client) forget(call *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range uint32(call.open) {
		delete(c.calls, mcbp.OpaqueFromUint32(call.first+i))
	}
}

// wait returns all the answers to call. For a STAT, it instead returns the answers received since
// the previous wait, blocking until there is at least one. If ctx ends first or there are too many
// answers, the call is abandoned.
func (c *Client) wait(ctx context.Context, call *call) ([]mcbp.Frame, error) {
	for {
		var ended error
		select {
		case <-call.ready:
		case <-c.done:
			ended = c.Err()
		case <-ctx.Done():
			c.abandon(call)
			return nil, context.Cause(ctx)
		}
		answers, err := c.take(call)
		if err != nil {
			c.abandon(call)
			return nil, err
		}
		if len(answers) > 0 {
			return answers, nil
		}
		if ended != nil {
			return nil, ended
		}
	}
}

func (c *Client) take(call *call) ([]mcbp.Frame, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call.overrun {
		return nil, ErrBacklog
	}
	if !call.multi && call.open > 0 {
		return nil, nil
	}
	answers := call.answers
	call.answers, call.bytes = nil, 0
	return answers, nil
}

// abandon gives up on a call. Its opaques stay reserved until the last answer has arrived.
func (c *Client) abandon(call *call) {
	c.mu.Lock()
	call.abandoned, call.answers = true, nil
	if call.open > 0 && c.err == nil {
		call.settled, call.lastOpaque = make(chan struct{}), c.next
		c.unsettled = append(c.unsettled, call)
		c.abandoned++
		for i := range call.requests {
			key := string(call.requests[i].Key)
			call.keys = append(call.keys, key)
			c.abandonedKeys[key]++
		}
	}
	call.requests = nil
	tooMany := c.abandoned > maxAbandoned
	c.mu.Unlock()
	if tooMany {
		c.fail(fmt.Errorf("more than %d abandoned calls are still unanswered", maxAbandoned))
	}
}

// read is the reader goroutine. It returns why it ended.
func (c *Client) read() error {
	in := bufio.NewReaderSize(c.conn, ioBuffer)
	for {
		f, err := readFrame(in, maxAnswerBody)
		if err != nil {
			return c.redact(err)
		}
		further := furtherStats(in, f)
		c.transferred.Add(uint64(len(f) + len(further)))
		if err := c.answer(f, further); err != nil {
			return err
		}
	}
}

// furtherStats reads the STAT entries that follow first and are already buffered, and returns their
// frames as one slice. A group may have thousands of entries, and delivering each entry separately
// would cost more than parsing it.
func furtherStats(in *bufio.Reader, first mcbp.Frame) []byte {
	if first.Opcode() != mcbp.OpStat || isLastStat(first) {
		return nil
	}
	arrived, _ := in.Peek(in.Buffered()) // neither this nor Discard can fail within the buffer
	end := 0
	for {
		f := mcbp.Frame(arrived[end:])
		n, err := mcbp.FrameLen(f, maxAnswerBody)
		if err != nil || n > len(f) || !f.IsResponse() || f.Opcode() != mcbp.OpStat || f.Opaque() != first.Opaque() || isLastStat(f) {
			break
		}
		end += n
	}
	frames := bytes.Clone(arrived[:end])
	_, _ = in.Discard(end)
	return frames
}

// answer passes a reply from the node to the call that is waiting for it. For a STAT, the second
// argument holds any following entries that were read along with it; see [furtherStats].
func (c *Client) answer(f mcbp.Frame, further []byte) error {
	if !f.IsResponse() {
		return &ProtocolError{Answer: f.String(), Why: "unexpected request from the node"}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	call := c.calls[f.Opaque()]
	switch {
	case call == nil:
		return &ProtocolError{Answer: f.String(), Why: "unexpected answer"}
	case call.op != f.Opcode():
		return &ProtocolError{Answer: f.String(), Why: fmt.Sprintf("answer to %v", call.op)}
	}
	if !call.multi || isLastStat(f) {
		delete(c.calls, f.Opaque())
		call.open--
		if call.abandoned && call.open == 0 {
			c.abandoned--
			for _, key := range call.keys {
				if c.abandonedKeys[key]--; c.abandonedKeys[key] == 0 {
					delete(c.abandonedKeys, key)
				}
			}
		}
		if call.holdsSendLock && call.open == 0 {
			<-c.sendLock
		}
		c.settleUpTo(call)
		c.lastAnswer = time.Now()
	}
	if call.abandoned || call.overrun {
		return nil
	}
	call.answers = append(call.answers, f)
	if call.multi && len(further) > 0 {
		call.answers = append(call.answers, further)
	}
	call.bytes += len(f) + len(further)
	if call.bytes > maxBacklog {
		call.answers, call.overrun = nil, true
	}
	if !call.multi && call.open > 0 && !call.overrun {
		return nil
	}
	select {
	case call.ready <- struct{}{}:
	default:
	}
	return nil
}

// settleUpTo is called when the node has answered a call, and marks abandoned calls as finished. An
// abandoned call is finished once all its replies have arrived. A quiet command may never get a
// reply, so a call also counts as finished once the node answers one that began after it was
// abandoned. The caller holds mu.
func (c *Client) settleUpTo(answered *call) {
	c.settleWhile(func(old *call) bool { return old.open == 0 || int32(answered.first-old.lastOpaque) > 0 })
}

// isLastStat reports whether f is the last answer to a STAT: either it has an empty key, or it is
// an error, which can only occur as the first answer.
func isLastStat(f mcbp.Frame) bool {
	return f.KeyLen() == 0 || f.Status() != mcbp.StatusSuccess
}

// write is the writer goroutine. It writes all waiting requests together, and returns why it ended.
func (c *Client) write(timeout time.Duration) error {
	out := bufio.NewWriterSize(c.conn, ioBuffer)
	for {
		var request []byte
		select {
		case <-c.done:
			return nil
		case request = <-c.send:
		}
		for more := true; more; {
			for chunk := range slices.Chunk(request, sendChunk) {
				if err := c.conn.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
					return err
				}
				if _, err := out.Write(chunk); err != nil {
					return err
				}
				c.transferred.Add(uint64(len(chunk)))
			}
			releaseSendBuffer(request)
			select {
			case request = <-c.send:
			default:
				more = false
			}
		}
		if err := out.Flush(); err != nil {
			return err
		}
	}
}

// request is like Do, but returns any status other than success as an error.
func (c *Client) request(ctx context.Context, p *mcbp.Packet) (mcbp.Frame, error) {
	f, err := c.Do(ctx, p)
	if err != nil {
		return nil, fmt.Errorf("%v: %w", p.Opcode, err)
	}
	if f.Status() != mcbp.StatusSuccess {
		return nil, c.statusError(p, f)
	}
	return f, nil
}

func (c *Client) statusError(p *mcbp.Packet, f mcbp.Frame) *StatusError {
	e := &StatusError{Op: p.Opcode, VB: p.VBucket, Status: f.Status()}
	if e.Status != mcbp.StatusNotMyVBucket {
		e.Message, e.Privilege = message(f), mcbp.MissingPrivilege(f)
		return e
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !bytes.Equal(c.config, f.Value()) {
		c.config = bytes.Clone(f.Value())
	}
	e.Config = c.config[:len(c.config):len(c.config)]
	return e
}
