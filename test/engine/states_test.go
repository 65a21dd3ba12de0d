package engine

import (
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// TestEveryCommandInEveryState sends every command about documents to a vbucket in every state, in
// every state of its bucket, and compares the answers and the number of seqnos that each takes with
// testdata/states. With -rewrite, the files get what the node under test does: only do that with a
// real engine.
//
// The file "table" is for engine 8.0 and a value_only bucket that has been loaded after a restart.
// Each block is the next state of that bucket. It lists the commands by the state of the vbucket,
// the document that they ask for, and the outcome. A request that a pending vbucket holds is
// released by making the vbucket active.
//
// The other files list only the outcomes that differ from that table: with full_eviction, and on
// 7.6 with either policy. On 7.6 the same commands take seqnos, but while clients aren't admitted,
// it answers "temporary failure" where 8.0 says that the vbucket or the document is missing.
func TestEveryCommandInEveryState(t *testing.T) {
	long.Only(t)
	theNode(t).mustBeOurs(t)
	for _, eviction := range []string{"value_only", "full_eviction"} {
		t.Run(eviction, func(t *testing.T) {
			name := newName()
			config := bucketConfig(name, 16, "persistent") + ";warmup_backfill_task_shard_ratio=1.0;item_eviction_policy=" + eviction
			s := &stateTable{bucket: createConfigured(t, theNode(t), name, config)}
			path := fullTable
			switch {
			case theNode(t).is76(t):
				path, s.omitted = "testdata/states/7.6", readFullTable(t)
			case eviction == "full_eviction":
				path, s.omitted = "testdata/states/full_eviction", readFullTable(t)
			}
			s.prepare()
			datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
				switch d.Cmd {
				case warmingUp:
					return s.duringWarmup()
				case admitted:
					s.admit()
				case blocked:
					require.NoError(t, s.DisableTraffic(t.Context()))
				}
				return s.outcomes(d.Cmd)
			})
		})
	}
}

const fullTable = "testdata/states/table"

// tableEntry is the outcome of one command, in the words of the table.
type tableEntry struct{ bucketState, situation, outcome, command string }

func readFullTable(t *testing.T) map[tableEntry]bool {
	text, err := os.ReadFile(fullTable)
	require.NoError(t, err)
	entries := map[tableEntry]bool{}
	for block := range strings.SplitSeq(string(text), "\n\n") {
		bucketState, lines, _ := strings.Cut(block, "\n----\n")
		entry := tableEntry{bucketState: bucketState}
		for line := range strings.SplitSeq(lines, "\n") {
			switch {
			case strings.HasPrefix(line, "    "):
				for entry.command = range strings.FieldsSeq(line) {
					entries[entry] = true
				}
			case strings.HasPrefix(line, "  "):
				entry.outcome = strings.Trim(line, " :")
			default:
				entry.situation = line
			}
		}
	}
	return entries
}

// The states of a bucket, in the order in which it goes through them.
const (
	warmingUp   = "warming-up"
	notAdmitted = "not-admitted"
	admitted    = "admitted"
	blocked     = "blocked"
)

// The documents that commands ask for.
const (
	present = "a document"
	absent  = "no document"
	expired = "an expired document"
	// The system attribute _s outlives its document, and the user's attribute u doesn't.
	withSystem = "a document with a system attribute"
	withUser   = "a document with a user's attribute"
)

// situation is the state in which a command runs. The number of the vbucket is that of its state.
type situation struct {
	state    mcbp.VBucketState
	document string
}

func (s situation) heading() string { return fmt.Sprintf("%v, %s", s.state, s.document) }

var situations = []situation{
	{mcbp.VBucketActive, present},
	{mcbp.VBucketActive, absent},
	{mcbp.VBucketActive, expired},
	{mcbp.VBucketActive, withSystem},
	{mcbp.VBucketActive, withUser},
	{mcbp.VBucketReplica, present},
	{mcbp.VBucketReplica, absent},
	{mcbp.VBucketReplica, expired},
	{mcbp.VBucketPending, present},
	{mcbp.VBucketDead, present},
	{mcbp.VBucketMissing, absent},
}

// documentCommands are requests as in TestRequests, each with a name before the colon unless its
// opcode is enough.
var documentCommands = []string{
	"GET KEY", "GETQ KEY", "GETK KEY", "GETKQ KEY", "GET_REPLICA KEY", "GET_META KEY", "GET_LOCKED KEY", "UNLOCK_KEY KEY cas=1",
	"TOUCH KEY expiry=5000", "GAT KEY expiry=5000", "GATQ KEY expiry=5000",
	"SET KEY value=2", "SETQ KEY value=2", "ADD KEY value=2", "ADDQ KEY value=2",
	"REPLACE KEY value=2", "REPLACEQ KEY value=2", "DELETE KEY", "DELETEQ KEY",
	"APPEND KEY value=2", "APPENDQ KEY value=2", "PREPEND KEY value=2", "PREPENDQ KEY value=2",
	"INCREMENT KEY", "INCREMENTQ KEY", "DECREMENT KEY", "DECREMENTQ KEY",
	"INCREMENT(existing): INCREMENT KEY expiry=0xffffffff",
	"SET(wrong-cas): SET KEY value=2 cas=1",
	"DELETE(wrong-cas): DELETE KEY cas=1",
	"SET(keeping-expiry): SET KEY value=2 frames=50",
	"SET(durable): SET KEY value=2 frames=1101",
	"DELETE(durable): DELETE KEY frames=1101",
	"SET_WITH_META KEY value=2 extras=" + newerVersion,
	"ADD_WITH_META KEY value=2 extras=" + newerVersion,
	"DEL_WITH_META KEY datatype=4 hex=00000009000000055f73003100 extras=" + newerVersion,
	"SUBDOC_GET KEY extras=000100 value=n", "SUBDOC_EXISTS KEY extras=000100 value=n", "SUBDOC_GET_COUNT KEY extras=000100 value=a",
	"SUBDOC_DICT_ADD KEY extras=000100 value=x1",
	"SUBDOC_DICT_UPSERT KEY extras=000100 value=n2", "SUBDOC_DELETE KEY extras=000100 value=n",
	"SUBDOC_REPLACE KEY extras=000100 value=n2", "SUBDOC_COUNTER KEY extras=000100 value=n1",
	"SUBDOC_ARRAY_PUSH_LAST KEY extras=000100 value=a2", "SUBDOC_ARRAY_PUSH_FIRST KEY extras=000100 value=a2",
	"SUBDOC_ARRAY_INSERT KEY extras=000400 value=a[0]2", "SUBDOC_ARRAY_ADD_UNIQUE KEY extras=000100 value=a2",
	"SUBDOC_REPLACE_BODY_WITH_XATTR KEY extras=000204 value=_s",
	"SUBDOC_MULTI_LOOKUP KEY hex=c50000016e",
	"SUBDOC_MULTI_LOOKUP(deleted): SUBDOC_MULTI_LOOKUP KEY extras=04 hex=c50400025f73",
	"SUBDOC_MULTI_LOOKUP(replica): SUBDOC_MULTI_LOOKUP KEY extras=20 hex=c50000016e",
	"SUBDOC_MULTI_MUTATION KEY hex=c8000001000000016e32",
	"SUBDOC_MULTI_MUTATION(creating): SUBDOC_MULTI_MUTATION KEY extras=01 hex=c8000001000000016e32",
	"SUBDOC_MULTI_MUTATION(deleting): SUBDOC_MULTI_MUTATION KEY hex=0400000000000000",
	`RANGE_SCAN_CREATE datatype=1 value={"range":{"start":"KEY64","end":"KEY64"}}`,
	"OBSERVE_SEQNO hex=0000000000000001", "GET_RANDOM_KEY",
}

// newerVersion are the extras of a command with metadata that wins against the
// documents of the table.
const newerVersion = "000000000000000000000000000000640000000000000100"

// cell is one command in one situation, with a key of its own.
type cell struct {
	situation
	name, key, request string
}

func cellsOf(bucketState string) (all []cell) {
	for i, s := range situations {
		for j, command := range documentCommands {
			c := cell{situation: s, name: strings.Fields(command)[0], key: fmt.Sprint(bucketState, "-", i, "-", j), request: command}
			if name, request, named := strings.Cut(command, ": "); named {
				c.name, c.request = name, request
			}
			c.request = strings.NewReplacer("KEY64", base64.StdEncoding.EncodeToString([]byte(c.key)), " KEY", " "+c.key).Replace(c.request)
			c.request += fmt.Sprint(" vb=", uint16(s.state))
			all = append(all, c)
		}
	}
	return all
}

type stateTable struct {
	*bucket
	talk conversation
	peer *peer
	// omitted are the entries that a file of differences leaves out.
	omitted map[tableEntry]bool
}

func (s *stateTable) greet() {
	s.peer = greeted(s.bucket, mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureXattr, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication,
		mcbp.FeaturePreserveExpiry, mcbp.FeatureSubdocReplicaRead)
}

// prepare puts the documents of all cells on disk, and gives the vbuckets their states.
func (s *stateTable) prepare() {
	states := []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead}
	for _, state := range states {
		s.become(uint16(state), mcbp.VBucketActive)
	}
	s.admit()
	s.settleClock()
	s.greet()
	must := func(format string, args ...any) {
		require.NoError(s.t, s.peer.conn.SetDeadline(time.Now().Add(testTimeout)))
		require.Contains(s.t, s.talk.exchange(s.peer, fmt.Sprintf(format, args...)), "success")
	}
	for _, c := range slices.Concat(cellsOf(warmingUp), cellsOf(notAdmitted), cellsOf(admitted), cellsOf(blocked)) {
		value, expiry := `{"a":[1],"n":1}`, 0
		if strings.Contains(c.name, "CREMENT") {
			value = "1"
		}
		if c.document == expired {
			expiry = 1_000_000_000
		}
		if c.document != absent {
			must("SET %s vb=%d value=%s expiry=%d", c.key, c.state, value, expiry)
		}
		if path := map[string]string{withSystem: "_s", withUser: "u"}[c.document]; path != "" {
			must("SUBDOC_DICT_UPSERT %s vb=%d extras=%04x04 value=%s1", c.key, c.state, len(path), path)
		}
		s.talk.cas = nil
	}
	for _, state := range states {
		s.become(uint16(state), state)
	}
}

// duringWarmup restarts the node, and returns the outcomes while the bucket has not loaded any
// vbucket. No seqnos can be read then, so it compares them all before and after.
func (s *stateTable) duringWarmup() string {
	before := s.highSeqnos()
	release := s.loadSlowly()
	table := s.outcomes(warmingUp)
	release()
	require.Equal(s.t, before, s.highSeqnos())
	return table
}

func (s *stateTable) highSeqnos() map[uint16]uint64 {
	copies, err := s.VBucketStates(s.t.Context())
	require.NoError(s.t, err)
	high := map[uint16]uint64{}
	for vb, info := range copies {
		high[vb] = info.HighSeqno
	}
	return high
}

// outcomes runs all cells of a bucket's state, and describes the outcomes.
func (s *stateTable) outcomes(bucketState string) string {
	s.greet()
	found := map[situation]map[string][]string{}
	for _, c := range cellsOf(bucketState) {
		if found[c.situation] == nil {
			found[c.situation] = map[string][]string{}
		}
		var outcome string
		if bucketState == warmingUp {
			outcome = s.answer(c)
		} else {
			outcome = s.outcome(c)
		}
		if !s.omitted[tableEntry{bucketState, c.heading(), outcome, c.name}] {
			found[c.situation][outcome] = append(found[c.situation][outcome], c.name)
		}
	}
	var out strings.Builder
	for _, at := range situations {
		if len(found[at]) > 0 {
			fmt.Fprintln(&out, at.heading())
		}
		for _, outcome := range slices.Sorted(maps.Keys(found[at])) {
			fmt.Fprintf(&out, "  %s:\n", outcome)
			for names := range slices.Chunk(found[at][outcome], 6) {
				fmt.Fprintf(&out, "    %s\n", strings.Join(names, " "))
			}
		}
	}
	return out.String()
}

// outcome is the answer to a cell's command, and how many seqnos it has taken.
func (s *stateTable) outcome(c cell) (outcome string) {
	vb := uint16(c.state)
	before := s.highSeqnos()[vb]
	if c.state == mcbp.VBucketPending {
		outcome = s.heldAnswer(c)
	} else {
		outcome = s.answer(c)
	}
	if taken := s.highSeqnos()[vb] - before; taken > 0 {
		outcome += fmt.Sprintf(", seqno +%d", taken)
	}
	return outcome
}

// answer sends a cell's command and returns the status.
func (s *stateTable) answer(c cell) string { return s.status(s.send(c)) }

// send sends a cell's command, and a NOOP whose answer shows that a quiet command has none.
func (s *stateTable) send(c cell) (answered <-chan []mcbp.Frame) {
	require.NoError(s.t, s.peer.conn.SetDeadline(time.Now().Add(testTimeout)))
	s.peer.send((&mcbp.Packet{Opcode: mcbp.OpNoop}).Append(s.talk.request(s.t, c.request)))
	frames := make(chan []mcbp.Frame, 1)
	go func() {
		defer close(frames)
		var all []mcbp.Frame
		for f, err := s.peer.read(); err == nil; f, err = s.peer.read() {
			if f.Opcode() == mcbp.OpNoop {
				frames <- all
				return
			}
			all = append(all, f)
		}
	}()
	return frames
}

func (s *stateTable) status(answered <-chan []mcbp.Frame) string {
	frames, open := <-answered
	require.True(s.t, open, "the connection has ended")
	if len(frames) == 0 {
		return "no answer"
	}
	return frames[0].Status().String()
}

// heldAnswer is answer for a pending vbucket.
func (s *stateTable) heldAnswer(c cell) string {
	// The engine's count stays too high if a request arrives while it still releases the last one.
	before := s.stat("", "ep_pending_ops")
	answered := s.send(c)
	eventually(s.t, "the request is answered or held", func() bool { return len(answered) > 0 || s.stat("", "ep_pending_ops") != before })
	if len(answered) > 0 {
		return s.status(answered)
	}
	s.become(uint16(c.state), mcbp.VBucketActive)
	defer s.become(uint16(c.state), mcbp.VBucketPending)
	return "held, then " + s.status(answered)
}
