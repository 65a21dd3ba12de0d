//go:build !race

package dcp_test

import (
	"time"

	"github.com/shearpin/shearpin/dcp"
)

// config defines the size of a world and what may happen in it.
type config struct {
	name string
	vbs  int
	// calls are the possible calls of each caller, which makes one at a time.
	calls [][][]dcp.RawChange
	// depth limits the search; 0 searches until there is nothing new.
	depth int
	// faults limits the faults of engines and sockets; 0 means no limit.
	faults int
	// asks is the only invariant to check, by its sentence; empty checks all.
	asks string
	// misread shows the connection machine wrong ends.
	misread misreading

	// Normal behaviour of engines.
	refuse   bool // ADD_STREAM, STREAM_REQ and SET_VBUCKET_STATE are refused
	rollback int  // rollbacks per stream before a STREAM_REQ is accepted
	ends     bool // the producer ends streams by itself, because its vbucket has changed
	lateEnds bool // the end of a stream that we closed comes at any later time
	drop     bool // either engine resets its connection
	eof      bool // either engine closes its socket
	// Misbehaviour of engines.
	mute        bool // a request is never answered
	refuseClose bool // a CLOSE_STREAM is refused
	alien       bool // answers and ends with an unknown opaque
	repeat      bool // an answer comes twice
	malformed   bool // extras are missing

	// Time and the relay.
	time     bool // deadlines run
	progress bool // when deadlines are checked, stream frames may have passed, or a socket may be full
	overtake bool // an injected frame overtakes relayed ones that are decided but not written yet
	mail     bool // messages between replicator and connection take time

	// Actions of the link's owners.
	stop    bool // a planned stop
	fence   bool // a fence, of the current or an older incarnation
	cancel  bool // calls waiting for a connection are cancelled
	giveUp  bool // the supervisor gives up
	refused bool // connecting fails before it succeeds
}

// Limits of a world's size.
const (
	maxVBs     = 3
	maxCallers = 2
)

// step is how much time passes at once: half of the shortest deadline.
const step = 15 * time.Second

// limits are the deadlines in steps. An add, a close, a takeover and waiting for a connection time
// out at the second step, an add with rollbacks at the third.
var limits = dcp.Limits{
	Add: 2 * step, Close: 2 * step, Takeover: 2 * step, Join: 2 * step, AddAfterRollback: 3 * step,
}

const (
	shortSteps, rollbackSteps = 2, 3
	// timeoutSteps is when an accepted add times out even if there is progress; see package dcp.
	timeoutSteps = 20 * shortSteps
)

func add(vbs ...uint16) []dcp.RawChange { return changes(dcp.RawAdd, vbs) }

func closing(vbs ...uint16) []dcp.RawChange { return changes(dcp.RawClose, vbs) }

// takeover is a manager's request for a takeover, which closes the stream first.
func takeover(vb uint16) []dcp.RawChange {
	return []dcp.RawChange{{VB: vb, Kind: dcp.RawClose}, {VB: vb, Kind: dcp.RawTakeover}}
}

// bareTakeover leaves out the close.
func bareTakeover(vb uint16) []dcp.RawChange { return changes(dcp.RawTakeover, []uint16{vb}) }

func changes(kind dcp.RawKind, vbs []uint16) []dcp.RawChange {
	all := make([]dcp.RawChange, len(vbs))
	for i, vb := range vbs {
		all[i] = dcp.RawChange{VB: vb, Kind: kind}
	}
	return all
}

func both(a, b []dcp.RawChange) []dcp.RawChange { return append(a[:len(a):len(a)], b...) }
