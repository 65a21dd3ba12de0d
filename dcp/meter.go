package dcp

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
	"github.com/shearpin/shearpin/supervisor"
)

// replicationMeter holds the counters of one replication, across its restarts. It is safe for
// concurrent use.
type replicationMeter struct {
	mu    sync.Mutex
	state meterState
	// streams counts the vbuckets in each state except streamNone. began holds the request time of
	// each stream that is being added.
	streams  [streamStates]int
	began    map[uint16]time.Time
	restarts map[string]uint64
	giveUps  map[string]uint64
	refusals map[refusal]uint64
	ends     map[streamEndWords]uint64
	setup    durations
}

const streamStates = len(streamStateNames)

type (
	refusal        struct{ role, step string }
	streamEndWords struct{ status, phase string }
)

// meterState is the state of a replication.
type meterState uint8

const (
	meterConnecting meterState = iota
	meterUp
	meterDown
)

var meterStateNames = [...]string{"connecting", "up", "down"}

func (s meterState) String() string { return meterStateNames[s] }

func newReplicationMeter() *replicationMeter {
	return &replicationMeter{
		began:    map[uint16]time.Time{},
		restarts: map[string]uint64{}, giveUps: map[string]uint64{}, refusals: map[refusal]uint64{}, ends: map[streamEndWords]uint64{},
	}
}

// setupBuckets are the upper bounds of the setup time histogram, in seconds.
var setupBuckets = [...]float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300}

// durations is a histogram. Its last bucket has no upper bound.
type durations struct {
	counts [len(setupBuckets) + 1]uint64
	sum    float64
}

func (d *durations) observe(seconds float64) {
	i, _ := slices.BinarySearch(setupBuckets[:], seconds)
	d.counts[i]++
	d.sum += seconds
}

func (d *durations) add(other durations) {
	for i, n := range other.counts {
		d.counts[i] += n
	}
	d.sum += other.sum
}

// recordStart records that the replication is starting or restarting.
func (r *replicationMeter) recordStart() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state = meterConnecting
}

// event updates the counters after an event.
func (r *replicationMeter) event(event Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch e := event.(type) {
	case ConsumerStarted:
		r.recordLoss(meterConnecting)
	case ReplicationUp:
		r.enter(meterUp)
	case ReplicationCrashed:
		r.recordLoss(meterConnecting)
		r.restarts[restartWord(e.Reason)]++
	case ReplicationFenced:
		r.recordLoss(meterConnecting)
		r.restarts[restartWord(ErrFenced)]++
	case ReplicationGaveUp:
		r.recordLoss(meterDown)
		r.giveUps[giveUpWord(e.Reason)]++
	}
}

// recordLoss forgets the streams of lost connections. The caller must hold the lock.
func (r *replicationMeter) recordLoss(state meterState) {
	r.enter(state)
	r.streams = [streamStates]int{}
	clear(r.began)
}

// enter sets the state that the metrics report. It does nothing if the current state is meterDown:
// a replication that has given up counts as down until the manager starts it again, even if its old
// processes still report changes.
func (r *replicationMeter) enter(state meterState) {
	if r.state != meterDown {
		r.state = state
	}
}

// recordConnectFailure counts a failed attempt to open a connection.
func (r *replicationMeter) recordConnectFailure(role string, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusals[refusal{role: role, step: stepWord(err)}]++
}

// recordTransition records a change in the state of vb's stream.
func (r *replicationMeter) recordTransition(now time.Time, vb uint16, from, to streamState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if from != streamNone && r.streams[from] == 0 {
		return // its connections are already lost
	}
	r.streams[from]--
	r.streams[to]++
	if began, adding := r.began[vb]; adding && to == streamLive {
		r.setup.observe(now.Sub(began).Seconds())
	}
	delete(r.began, vb)
	if to == streamAdding {
		r.began[vb] = now
	}
}

// recordStreamEnd counts a STREAM_END frame, which may be malformed. The count is labelled with the
// frame's reason, and with the state of the stream as described by [vbucket.endOf].
func (r *replicationMeter) recordStreamEnd(f mcbp.Frame, of string) {
	status := wordOther
	if extras := f.Extras(); len(extras) == 4 {
		status = endWord(mcbp.EndReason(binary.BigEndian.Uint32(extras)))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ends[streamEndWords{status: status, phase: of}]++
}

// wordOther is the label for all values that have no label of their own.
const wordOther = "other"

// restartWord returns the label for the reason of a restart.
func restartWord(reason error) string {
	switch {
	case hasErrorType[*UnexpectedStreamEnd](reason):
		return "unexpected_stream_end"
	case hasErrorType[*AddStreamTimeout](reason):
		return "add_stream_timeout"
	case hasErrorType[*CloseStreamTimeout](reason):
		return "close_stream_timeout"
	case hasErrorType[*TakeoverTimeout](reason):
		return "takeover_timeout"
	case hasErrorType[*UnknownOpaque](reason):
		return "unknown_opaque"
	case hasErrorType[*MalformedFrame](reason), hasErrorType[*mcbp.MalformedError](reason):
		return "malformed_frame"
	case hasErrorType[*FeatureMismatch](reason):
		return "feature_mismatch"
	case hasErrorType[*actors.PanicError](reason):
		return "panic"
	case errors.Is(reason, relay.ErrStalled):
		return "peer_stalled"
	case errors.Is(reason, relay.ErrInjectFull):
		return "overloaded"
	case errors.Is(reason, ErrFenced):
		return "fenced"
	case errors.Is(reason, ErrSocketClosed):
		return "socket_closed"
	case errors.Is(reason, actors.Killed):
		return "killed"
	}
	return wordOther
}

// giveUpWord returns the label for the reason why a replication gave up.
func giveUpWord(reason error) string {
	switch {
	case hasErrorType[*NameInUseError](reason):
		return "name_in_use"
	case hasErrorType[*supervisor.GaveUpError](reason):
		return "restart_intensity"
	}
	return wordOther
}

// stepWord returns the label for the handshake step that failed.
func stepWord(err error) string {
	var connect *kv.ConnectError
	switch {
	case errors.As(err, &connect):
		switch connect.Step {
		case kv.StepConfig, kv.StepDial, kv.StepTLS, kv.StepSASL, kv.StepSelectBucket, kv.StepHello, kv.StepDCPOpen:
			return connect.Step
		}
	case errors.Is(err, ErrUnknownNode):
		return "unknown_node"
	}
	return wordOther
}

// endWord returns the label for the reason of a STREAM_END: its name, if it has one.
func endWord(reason mcbp.EndReason) string {
	if reason > mcbp.EndLostPrivileges {
		return wordOther
	}
	return strings.ReplaceAll(reason.String(), " ", "_")
}

// hasErrorType reports whether err's chain contains an error of type E.
func hasErrorType[E error](err error) bool {
	var e E
	return errors.As(err, &e)
}
