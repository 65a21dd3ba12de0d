package workercmd

import (
	"reflect"
	"time"

	"github.com/shearpin/shearpin/dcp"
)

// Spec describes a type of command to the code that sends, orders and times it.
type Spec struct {
	// Name identifies the command between managers and agents, and must never change.
	Name string
	// Command and Answer are zero values of their types. Answer is nil if success is all that the
	// worker reports.
	Command Command
	Answer  any
	// Read is true if the command changes nothing. Any manager may send such a command, whereas
	// only the leader may send the others.
	Read    bool
	Scope   Scope
	timeout func(Limits, Command) time.Duration
}

// Scope says which other commands a command is ordered with.
type Scope int

const (
	// WholeBucket is the scope of commands that may affect any vbucket. Such a change waits for all
	// earlier changes to the bucket, and later changes wait for it.
	WholeBucket Scope = iota
	// OneVBucket is the scope of commands that only affect the vbucket in their VB field. Such a
	// change waits for earlier changes to that vbucket, but not for changes to other vbuckets.
	OneVBucket
	// Unordered is the scope of commands that needn't run in any particular order relative to
	// others, because they aren't steps of a vbucket's move.
	Unordered
)

const read, change = true, false

// Specs has a row for each command.
var Specs = []Spec{
	{"prepare", Prepare{}, nil, change, WholeBucket, prepareTimeout},
	{"set_state", SetState{}, nil, change, OneVBucket, stateTimeout},
	{"set_stream", SetStream{}, nil, change, OneVBucket, timedByReplication},
	{"takeover", Takeover{}, nil, change, OneVBucket, timedByReplication},
	{"delete_copy", DeleteCopy{}, nil, change, OneVBucket, stateTimeout},
	{"apply_states", ApplyStates{}, nil, change, WholeBucket, applyTimeout},
	{"open_streams", OpenStreams{}, nil, change, WholeBucket, openTimeout},
	{"end_streams", EndStreams{}, nil, change, WholeBucket, queryTimeout},
	{"admit_clients", EnableTraffic{}, nil, change, WholeBucket, queryTimeout},
	{"release_owner", Release{}, nil, change, WholeBucket, timedByReplication},
	{"release_files", ReleaseFiles{}, nil, change, OneVBucket, queryTimeout},
	{"download_files", DownloadFiles{}, Download{}, change, OneVBucket, queryTimeout},
	{"load_files", LoadFiles{}, nil, change, OneVBucket, stateTimeout},
	{"end_replications", EndReplications{}, nil, change, Unordered, timedByReplication},
	{"expel", Expel{}, Expelled{}, change, Unordered, expelTimeout},
	{"batch", Batch{}, Results{}, change, Unordered, timedByOrders},
	{"read_seqno", ReadSeqno{}, Seqnos{}, read, OneVBucket, queryTimeout},
	{"await_persisted", AwaitPersisted{}, Persisted{}, read, OneVBucket, timedByEngine},
	{"read_estimate", ReadBackfill{}, Backfill{}, read, OneVBucket, queryTimeout},
	{"read_download", ReadDownload{}, Download{}, read, Unordered, queryTimeout},
	{"read_digest", ReadDigest{}, Digest{}, read, Unordered, queryTimeout},
	{"read_history", ReadHistory{}, History{}, read, Unordered, queryTimeout},
	{"read_replication", ReadReplication{}, Replication{}, read, Unordered, queryTimeout},
	{"query", Query{}, Copies{}, read, Unordered, queryTimeout},
}

// SpecOf returns the entry for c in [Specs]. If there is none, the result's Name is empty.
func SpecOf(c Command) Spec {
	return findSpec(func(s *Spec) bool { return reflect.TypeOf(s.Command) == reflect.TypeOf(c) })
}

// SpecNamed is like [SpecOf] for the name of a command.
func SpecNamed(name string) Spec { return findSpec(func(s *Spec) bool { return s.Name == name }) }

// SpecAnswering is like [SpecOf] for the first command whose answer has the given value's type.
func SpecAnswering(value any) Spec {
	return findSpec(func(s *Spec) bool { return reflect.TypeOf(s.Answer) == reflect.TypeOf(value) })
}

func findSpec(matches func(*Spec) bool) Spec {
	for i := range Specs {
		if matches(&Specs[i]) {
			return Specs[i]
		}
	}
	return Spec{}
}

// ScopeOf returns the scope of c and, if the scope is [OneVBucket], its vbucket.
func ScopeOf(c Command) (scope Scope, vb uint16) {
	if scope = SpecOf(c).Scope; scope == OneVBucket {
		vb = uint16(reflect.ValueOf(c).FieldByName("VB").Uint())
	}
	return scope, vb
}

// Limits are timeouts for a node.
type Limits struct {
	// State is the timeout for changing a vbucket's state. Query is the timeout for most reads, and
	// for some changes: see [Specs].
	State, Query time.Duration
	// Grace is how long a worker that gets a [Prepare] waits for the running commands of older
	// epochs. After that, it resets its connections to the node, which makes those commands fail.
	Grace time.Duration
	// Replication holds the timeouts that the DCP replications into the node enforce themselves.
	// The worker also derives some of its own timeouts from them.
	Replication dcp.Limits
}

// Timeout returns a worker's timeout for c. It returns 0 if the replication or the engine enforces
// its own timeout.
func (l Limits) Timeout(c Command) time.Duration {
	if timeout := SpecOf(c).timeout; timeout != nil {
		return timeout(l, c)
	}
	return 0
}

func timedByReplication(Limits, Command) time.Duration { return 0 }
func timedByEngine(Limits, Command) time.Duration      { return 0 }
func timedByOrders(Limits, Command) time.Duration      { return 0 }
func stateTimeout(l Limits, _ Command) time.Duration   { return l.State }
func queryTimeout(l Limits, _ Command) time.Duration   { return l.Query }
func prepareTimeout(l Limits, _ Command) time.Duration { return l.Replication.PrepareTime() }

// applyTimeout returns the timeout for [ApplyStates], which closes streams and then sets states.
func applyTimeout(l Limits, _ Command) time.Duration { return l.Replication.ShutTime() + l.State }

// expelTimeout returns the timeout for [Expel], which closes streams and then reads the vbucket
// states.
func expelTimeout(l Limits, _ Command) time.Duration { return dcp.ExpelTime + l.Query }

func openTimeout(l Limits, c Command) time.Duration {
	if open, _ := c.(OpenStreams); open.Resume { // nothing is rolled back, so leave out the time for that
		l.Replication.AddAfterRollback = 1
	}
	return l.Replication.OpenTime()
}
