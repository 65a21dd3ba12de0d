package kv

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxHandshakeBody bounds the body of an answer during the handshake, in bytes. Real answers are a
// few dozen bytes long.
const maxHandshakeBody = 64 << 10

// maxBucketName is the longest name, in bytes, that any engine accepts.
const maxBucketName = 100

// handshake is a connection being set up. The step timeout applies to each step as a whole, so that
// an unresponsive or very slow peer delays it by at most one timeout per step.
type handshake struct {
	ep      *Endpoint
	conn    net.Conn
	opaque  uint32
	secrets secrets
	// granted are the requested features that the node granted.
	granted []mcbp.Feature
}

// Format prints only the node, for any verb, so that secrets are never printed.
func (h *handshake) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "handshake with %v", h.ep) }

// connect dials, encrypts, authenticates, negotiates, and selects the bucket unless its name is
// empty. HELLO comes before SELECT_BUCKET because engines answer some refusals only if extended
// errors are on, and otherwise just close the socket. On an error nothing stays open.
func connect(ctx context.Context, ep *Endpoint, bucket string, hello hello) (*handshake, error) {
	h := &handshake{ep: ep, secrets: secrets{[]byte(ep.Credentials.Password)}}
	type step struct {
		name string
		run  func(context.Context) error
	}
	steps := []step{
		{StepConfig, func(context.Context) error { return h.validate(bucket) }},
		{StepDial, h.dial},
	}
	if ep.isEncrypted() {
		steps = append(steps, step{StepTLS, h.encrypt})
	}
	if ep.Credentials.User != "" {
		steps = append(steps, step{StepSASL, h.authenticate})
	}
	steps = append(steps, step{StepHello, func(context.Context) error { return h.hello(hello) }})
	if bucket != "" {
		steps = append(steps, step{StepSelectBucket, func(context.Context) error { return h.selectBucket(bucket) }})
	}
	for _, s := range steps {
		if err := h.step(ctx, s.name, s.run); err != nil {
			return nil, err
		}
	}
	return h, nil
}

// step runs one step with its deadline. If it fails, the connection is closed.
func (h *handshake) step(ctx context.Context, name string, run func(context.Context) error) error {
	within, cancel := context.WithTimeout(ctx, h.ep.stepTimeout())
	defer cancel()
	intact := func() bool { return within.Err() == nil }
	if conn := h.conn; conn != nil {
		intact = context.AfterFunc(within, func() { interrupt(conn) })
	}
	err := run(within)
	if !intact() && err == nil {
		err = within.Err() // the deadline may have closed the connection just after the step's last byte
	}
	if err == nil {
		return nil
	}
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case within.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
		err = context.DeadlineExceeded
	case refusedTLS(err):
		name = StepTLS
	}
	if h.conn != nil {
		Abort(h.conn)
	}
	return &ConnectError{Node: h.ep.Node, Addr: h.ep.Addr, Step: name, Err: err}
}

// interrupt unblocks any read or write on conn by setting a deadline in the past. If that fails, as
// it may for a connection through a proxy, it closes the connection.
func interrupt(conn net.Conn) {
	if err := task.Guard(nil, func() error { return conn.SetDeadline(time.Unix(1, 0)) }); err != nil {
		Abort(conn)
	}
}

func (h *handshake) validate(bucket string) error {
	if len(bucket) > maxBucketName {
		return fmt.Errorf("bucket name of %d bytes, want at most %d", len(bucket), maxBucketName)
	}
	return h.ep.Validate()
}

// errNoConn means that the dialer returned neither a connection nor an error.
var errNoConn = errors.New("the dialer returned no connection")

func (h *handshake) dial(ctx context.Context) error {
	dial := h.ep.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	conn, err := dial(ctx, "tcp", h.ep.Addr)
	if err != nil {
		return err // after an error, conn may be a non-nil wrapper around a nil connection
	}
	if conn == nil {
		return errNoConn
	}
	h.conn = conn
	return nil
}

func (h *handshake) selectBucket(bucket string) error {
	_, err := h.roundTrip(&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(bucket)})
	return err
}

// hello is the content of a HELLO.
type hello struct {
	agent string
	want  []mcbp.Feature
	// mayLack are the features in want that the node may refuse.
	mayLack []mcbp.Feature
}

// hello negotiates features with HELLO. It compares the features as sets, because engines return
// them in their own order.
func (h *handshake) hello(ask hello) error {
	agent := ask.agent[:min(len(ask.agent), mcbp.MaxAgentNameLen)]
	answer, err := h.roundTrip(&mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte(agent), Value: mcbp.AppendFeatures(nil, ask.want)})
	if err != nil {
		return err
	}
	granted, err := mcbp.ParseFeatures(answer.Value())
	if err != nil {
		return &ProtocolError{Answer: answer.String(), Why: "odd length of the feature list"}
	}
	var missing []mcbp.Feature
	for _, f := range ask.want {
		switch {
		case slices.Contains(granted, f):
			h.granted = append(h.granted, f)
		case !slices.Contains(ask.mayLack, f):
			missing = append(missing, f)
		}
	}
	if len(missing) > 0 {
		return &FeatureError{Missing: missing}
	}
	return nil
}

// roundTrip is like exchange, but returns any status other than success as a *[StatusError]. The
// node's error message is left out, because it might echo our request; only the name of a missing
// privilege is kept.
func (h *handshake) roundTrip(p *mcbp.Packet) (mcbp.Frame, error) {
	f, err := h.exchange(p)
	if err != nil {
		return nil, err
	}
	if f.Status() != mcbp.StatusSuccess {
		return nil, &StatusError{Op: p.Opcode, Status: f.Status(), Privilege: h.secrets.withoutPassword(mcbp.MissingPrivilege(f))}
	}
	return f, nil
}

// exchange sends a request and returns its answer, regardless of the status. It never reads past
// the answer, because any further bytes belong to the connection's next user.
func (h *handshake) exchange(p *mcbp.Packet) (mcbp.Frame, error) {
	h.opaque++
	p.Opaque = mcbp.OpaqueFromUint32(h.opaque)
	if p.Opcode == mcbp.OpSASLAuth || p.Opcode == mcbp.OpSASLStep {
		h.secrets = append(h.secrets, p.Value)
	}
	if _, err := h.conn.Write(p.Frame()); err != nil {
		return nil, err
	}
	return h.answerTo(p)
}

// answerTo reads the next frame, which must answer p.
func (h *handshake) answerTo(p *mcbp.Packet) (mcbp.Frame, error) {
	f, err := readFrame(h.conn, maxHandshakeBody)
	if err != nil {
		return nil, h.secrets.redact(err)
	}
	// The handshake requests no feature that enables the alternative response magic, so only the
	// ordinary one is valid.
	if f.Magic() != mcbp.MagicResponse || f.Opcode() != p.Opcode || f.Opaque() != p.Opaque {
		return nil, &ProtocolError{Answer: f.String(), Why: fmt.Sprintf("no answer to %v opaque=%v", p.Opcode, p.Opaque)}
	}
	return f, nil
}

// firstRead limits the buffer that is allocated before any of a frame's body has arrived, in bytes.
const firstRead = 64 << 10

// readFrame reads exactly one frame. Its buffer doubles as data arrives, so that a peer cannot make
// us allocate much by only announcing a long body.
func readFrame(r io.Reader, maxBody uint32) (mcbp.Frame, error) {
	header := make([]byte, mcbp.HeaderLen)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, err
	}
	n, err := mcbp.FrameLen(header, maxBody)
	if err != nil {
		return nil, err
	}
	f := make(mcbp.Frame, min(n, firstRead))
	for have := copy(f, header); ; {
		if _, err := io.ReadFull(r, f[have:]); err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
		have = len(f)
		if have == n {
			return f, nil
		}
		more := min(n-have, have)
		f = slices.Grow(f, more)[:have+more]
	}
}

// Features asks the node which of these features it grants for the session's bucket. Granted
// features change how a connection works, so Features opens a separate connection and closes it
// afterwards. Errors are *[ConnectError].
func (s *Session) Features(ctx context.Context, want []mcbp.Feature) ([]mcbp.Feature, error) {
	endpoint := s.endpoint()
	h, err := connect(ctx, &endpoint, s.bucket, clientFeatures)
	if err != nil {
		return nil, err
	}
	h.granted = nil
	err = h.step(ctx, StepHello, func(context.Context) error {
		return h.hello(hello{agent: clientFeatures.agent, want: want, mayLack: want})
	})
	if err != nil {
		return nil, err
	}
	Abort(h.conn)
	return h.granted, nil
}

// Role says whether the node is the consumer or the producer on a DCP connection.
type Role uint8

const (
	// Consumer means that the node receives documents.
	Consumer Role = iota
	// Producer means that the node sends documents.
	Producer
)

func (r Role) String() string {
	if r == Producer {
		return "producer"
	}
	return "consumer"
}

// DCPOpen describes a DCP connection to open.
type DCPOpen struct {
	Bucket string
	// Name is the connection's name, 1 to [mcbp.MaxConnectionNameLen] bytes. If the node already
	// has a connection of that name, the node closes the old connection and ends its streams before
	// answering.
	Name string
	Role Role
	// WithoutSnappy turns off the request for Snappy compression. Both ends of a replication must
	// use the same setting.
	WithoutSnappy bool
	// ConsumerName is the node's name in topologies, under which the producer counts the node's
	// acknowledgements of durable writes. It is sent only with the role Consumer, and only if it is
	// not empty.
	ConsumerName string
	// WithoutValues, with the role Producer, has the node send documents without their values.
	WithoutValues bool
	// OnlyKeys is like WithoutValues, but the node doesn't even read the values from disk. It may
	// then omit metadata, and send deletions as mutations.
	OnlyKeys bool
	// RequireTraffic makes opening the connection fail with mcbp.StatusTemporaryFailure if the
	// bucket doesn't accept client traffic yet. The user needs the SimpleStats privilege for this
	// check. With the role Producer, opening also fails if the node would leave the scope _system
	// out of its streams, for lack of the privilege SystemCollectionLookup.
	RequireTraffic bool
}

// dcpFeatures are the features that a DCP connection requests. Both ends of a replication must
// negotiate the same features, except for compression and extended errors.
var dcpFeatures = []mcbp.Feature{
	mcbp.FeatureXerror, mcbp.FeatureXattr, mcbp.FeatureCollections, mcbp.FeatureSnappy, mcbp.FeatureJSON,
}

// Granted are the optional features that a node has granted.
type Granted struct {
	// Snappy means that documents may be compressed.
	Snappy bool
}

// OpenDCP connects to a node and opens a DCP connection. It stops reading right after the answer to
// DCP_OPEN, so the caller gets everything that follows. The returned connection has no deadline.
// Errors are *[ConnectError], and leave no connection open.
func OpenDCP(ctx context.Context, ep Endpoint, open DCPOpen) (net.Conn, error) {
	conn, _, err := NegotiateDCP(ctx, ep, open)
	return conn, err
}

// NegotiateDCP is [OpenDCP], and also returns the granted features.
func NegotiateDCP(ctx context.Context, ep Endpoint, open DCPOpen) (net.Conn, Granted, error) {
	ask := hello{
		agent:   "shearpin:proxy-" + open.Role.String() + "/" + open.Name,
		want:    dcpFeatures,
		mayLack: []mcbp.Feature{mcbp.FeatureSnappy, mcbp.FeatureXerror},
	}
	if open.WithoutSnappy {
		ask.want = slices.DeleteFunc(slices.Clone(dcpFeatures), func(f mcbp.Feature) bool { return f == mcbp.FeatureSnappy })
	}
	h, err := connect(ctx, &ep, open.Bucket, ask)
	if err != nil {
		return nil, Granted{}, err
	}
	if err := h.step(ctx, StepDCPOpen, func(context.Context) error { return h.openDCP(open) }); err != nil {
		return nil, Granted{}, err
	}
	return h.conn, Granted{Snappy: slices.Contains(h.granted, mcbp.FeatureSnappy)}, nil
}

var errBadName = errors.New("connection name")

func (h *handshake) openDCP(open DCPOpen) error {
	if n := len(open.Name); n == 0 || n > mcbp.MaxConnectionNameLen {
		return fmt.Errorf("%w of %d bytes, want 1 to %d", errBadName, n, mcbp.MaxConnectionNameLen)
	}
	if err := h.checkBucket(open); err != nil {
		return err
	}
	p := &mcbp.Packet{Opcode: mcbp.OpDCPOpen, Key: []byte(open.Name)}
	flags := mcbp.OpenFlagsReplicaConsumer
	switch {
	case open.Role == Producer && open.OnlyKeys:
		flags = mcbp.OpenFlagProducer | mcbp.OpenFlagNoValue
	case open.Role == Producer && open.WithoutValues:
		// Avoid OpenFlagNoValue: with that flag, engines also omit the metadata of items that they
		// read from disk, and send such deletions as mutations.
		flags = mcbp.OpenFlagProducer | mcbp.OpenFlagNoValueKeepType
	case open.Role == Producer:
		flags = mcbp.OpenFlagsReplicaProducer
	case open.ConsumerName != "":
		value, err := json.Marshal(map[string]string{"consumer_name": open.ConsumerName})
		if err != nil {
			return err
		}
		p.Value, p.Datatype = value, mcbp.DatatypeJSON
	}
	p.Extras = binary.BigEndian.AppendUint32(make([]byte, 4, 8), flags)
	_, err := h.roundTrip(p)
	return err
}

var errNoTraffic = &StatusError{Op: mcbp.OpDCPOpen, Status: mcbp.StatusTemporaryFailure, Message: "the bucket doesn't admit clients yet"}

// checkBucket checks the bucket before a DCP connection is opened. It passes the bucket's UUID to
// Endpoint.BeforeDCP, if set, and checks that traffic is enabled, if DCPOpen.RequireTraffic is set.
// It reads the statistics over the very socket that will carry DCP, so they can't come from another
// engine or from before a restart.
func (h *handshake) checkBucket(open DCPOpen) error {
	if h.ep.BeforeDCP != nil {
		uuid, err := h.stat("uuid", "uuid")
		if err != nil && !errors.Is(err, mcbp.StatusKeyNotFound) {
			return err
		}
		if err := h.ep.BeforeDCP(uuid); err != nil {
			return err
		}
	}
	if !open.RequireTraffic {
		return nil
	}
	degraded, err := h.stat("", stat.Degraded)
	if err == nil && (stat.Set{stat.Degraded: degraded}).RefusesClients() {
		return errNoTraffic
	}
	if err != nil || open.Role != Producer {
		return err
	}
	_, err = h.roundTrip(&mcbp.Packet{Opcode: mcbp.OpGetScopeID, Value: []byte(systemScope)})
	return lacksSystemScope(err)
}

// stat returns one statistic of a group, or "".
func (h *handshake) stat(group, key string) (value string, err error) {
	p := &mcbp.Packet{Opcode: mcbp.OpStat, Key: []byte(group)}
	f, err := h.roundTrip(p)
	for ; err == nil && f.KeyLen() > 0; f, err = h.answerTo(p) {
		if string(f.Key()) == key {
			value = string(f.Value())
		}
	}
	return value, err
}

// Nuke makes the node drop the named DCP connection and all its streams, no matter who opened it.
// To do so, Nuke opens a consumer with the same name, which makes the node close the old connection
// before answering. Nuke then closes its own connection.
//
// A nil error means that the old connection can no longer do anything. If the OPEN was sent but not
// answered, for example because another client opened the name at the same time, the error wraps
// [ErrNukeUnanswered]: without an answer, there is no proof that the old connection is closed. Nuke
// does not retry, because the client that has the name by then may be its rightful owner. Errors
// wrap a *[ConnectError].
func Nuke(ctx context.Context, ep Endpoint, bucket, name string) error {
	conn, err := OpenDCP(ctx, ep, DCPOpen{Bucket: bucket, Name: name, Role: Consumer})
	if err != nil {
		if isOpenUnanswered(err) {
			return fmt.Errorf("%w: %w", ErrNukeUnanswered, err)
		}
		return err
	}
	Abort(conn)
	return nil
}

// isOpenUnanswered reports whether the OPEN was sent but not answered.
func isOpenUnanswered(err error) bool {
	var failed *ConnectError
	var refused *StatusError
	return errors.As(err, &failed) && failed.Step == StepDCPOpen && !errors.As(err, &refused) && !errors.Is(err, errBadName)
}
