package inspect

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

func TestAFollowerOfTheEventLogSeesTheGap(t *testing.T) {
	system := actors.NewSystem(actors.Options{})
	defer func() { require.NoError(t, system.Close(t.Context())) }()
	root, err := system.Start(t.Context(), &observer{})
	require.NoError(t, err)
	l := newEventLog(4)
	for n := range 3 {
		l.add(cluster.LoggedEvent{Count: n})
	}
	var seen []uint64
	for e := range l.Follow(t.Context(), root, 0) {
		seen = append(seen, e.Seq)
		if e.Seq == 3 {
			for n := range 6 {
				l.add(cluster.LoggedEvent{Count: n})
			}
		}
		if e.Seq == 9 {
			break
		}
	}
	assert.Equal(t, []uint64{1, 2, 3, 6, 7, 8, 9}, seen)
}

// everyEvent has an event of each type that has an entry, and of each step that has one.
func everyEvent() []cluster.Event {
	events := []cluster.Event{
		cluster.RebalanceStarted{},
		cluster.RebalanceBegan{},
		cluster.RebalanceEnded{},
		cluster.RebalanceStuck{},
		cluster.RebalanceUnstuck{},
		cluster.BucketRebalanceStarted{},
		cluster.BucketRebalanceEnded{},
		cluster.BucketCreated{},
		cluster.NodeChanged{},
		cluster.AgentChanged{},
		cluster.MaintenanceStarted{},
		cluster.MaintenanceEnded{},
		cluster.AutoFailoverDecision{},
		cluster.BucketEdited{},
		cluster.BucketFlushed{},
		cluster.BucketDeleted{},
		cluster.FilesCompacted{},
		cluster.TargetSet{},
		cluster.TargetReset{},
		cluster.ChainChanged{},
		cluster.VBucketStateSet{State: mcbp.VBucketActive},
		cluster.MoveStarted{},
		cluster.MoveEnded{},
		cluster.MoveEnded{Err: io.EOF},
		cluster.JanitorEnded{Report: cluster.JanitorReport{Reason: janitor.ReasonDemand}},
		cluster.Audit{},
		cluster.FailoverStarted{},
		cluster.FailoverEnded{Report: cluster.FailoverReport{Buckets: []cluster.BucketFailover{{Name: "orders"}}}},
	}
	for _, step := range []cluster.Step{cluster.StepBackfill, cluster.StepPersist, cluster.StepTakeover} {
		events = append(events, cluster.MoveStepped{Step: step}, cluster.MoveStepped{Previous: step})
	}
	return events
}

func everyReplicationEvent() []dcp.Event {
	return []dcp.Event{
		dcp.ConsumerStarted{},
		dcp.ReplicationUp{},
		dcp.ReplicationCrashed{},
		dcp.ReplicationFenced{},
		dcp.ReplicationGaveUp{},
		dcp.StreamEnded{},
		dcp.StreamLost{},
		dcp.StreamHeld{},
	}
}

// Every event has an entry, or is left out on purpose.
func TestEveryEventIsLogged(t *testing.T) {
	for _, event := range everyEvent() {
		entries := logEntries(event)
		require.NotEmpty(t, entries, "%T", event)
		assert.NotEmpty(t, entries[0].Type, "%T", event)
	}
	assert.Empty(t, logEntries(cluster.JanitorEnded{Report: cluster.JanitorReport{Reason: janitor.ReasonPeriodic}}),
		"it comes every few seconds")
	assert.Empty(t, logEntries(cluster.JanitorStarted{}), "its end tells more")
	for _, event := range everyReplicationEvent() {
		require.Len(t, loggedReplication(event), 1, "%T", event)
	}
}

// A log that is full does not grow, however much happens.
func TestTheMemoryOfTheEventLogIsBounded(t *testing.T) {
	const size = 1000
	l := newEventLog(size)
	fill := func(n int) {
		for i := range n {
			l.add(cluster.LoggedEvent{Type: "rebalanceEnd", Cause: []string{fmt.Sprint(i)}})
		}
	}
	heap := func() uint64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return stats.HeapAlloc
	}
	fill(size)
	before := heap()
	fill(100 * size)
	assert.Less(t, heap(), before+size*2000)
	runtime.KeepAlive(l)
}

// Every type of event that the log has is in the table of docs/monitoring.md, and no other.
func TestDocumentedEventTypesMatchTheCode(t *testing.T) {
	page, err := os.ReadFile("../../../docs/monitoring.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## The event log\n")
	section, _, _ = strings.Cut(section, "\n## ")
	documented := map[string]bool{}
	for line := range strings.Lines(section) {
		cell, isRow := strings.CutPrefix(line, "| `")
		if !isRow {
			continue
		}
		for name := range strings.SplitSeq(strings.SplitN(cell, "|", 2)[0], ",") {
			documented[strings.Trim(name, " `")] = true
		}
	}
	written := map[string]bool{}
	note := func(entries []cluster.LoggedEvent) {
		for _, e := range entries {
			written[e.Type] = true
		}
	}
	for _, event := range everyEvent() {
		note(logEntries(event))
	}
	for _, event := range everyReplicationEvent() {
		note(loggedReplication(event))
	}
	assert.Equal(t, written, documented)
}

// For any order of writes and reads, the log has the last events, without a gap, and no more than
// it has room for.
func TestEventLogIsRingBuffer(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		size := rapid.IntRange(1, 9).Draw(t, "size")
		l := newEventLog(size)
		added := uint64(0)
		t.Repeat(map[string]func(*rapid.T){
			"add": func(*rapid.T) {
				added++
				l.add(cluster.LoggedEvent{Count: int(added)})
			},
			"read": func(*rapid.T) {
				since := rapid.Uint64Range(0, added+2).Draw(t, "since")
				events, _ := l.Since(since)
				wanted := max(since, added-min(added, uint64(size)))
				require.Len(t, events, int(added-min(wanted, added)))
				for n, e := range events {
					require.Equal(t, wanted+1+uint64(n), e.Seq)
					require.Equal(t, int(e.Seq), e.Count)
				}
			},
			"": func(*rapid.T) { require.LessOrEqual(t, len(l.ring), size) },
		})
	})
}
