package insync

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

type answers = map[string]workercmd.Copies

// twoNodes are the chains of a cluster in which each node has an active and a replica.
var twoNodes = vbmap.Map{{"A", "B"}, {"B", "A"}}

// serving returns the answer of a healthy node of twoNodes.
func serving(active uint16, incarnationID string) workercmd.Copies {
	return workercmd.Copies{
		Admits: true, Load: incarnationID, Streams: map[uint16]string{1 - active: twoNodes[1-active].Active()},
		Copies: map[uint16]workercmd.Copy{
			active:     {State: mcbp.VBucketActive, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
			1 - active: {State: mcbp.VBucketReplica, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1},
		},
	}
}

// loadedAgain returns the answer of that node after a restart. In a crash its active
// gets another UUID.
func loadedAgain(active uint16, incarnationID string, uuid, seqno uint64) workercmd.Copies {
	answer := serving(active, incarnationID)
	answer.Admits, answer.Streams = false, nil
	answer.Copies[active] = workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: seqno, Complete: seqno, Persisted: seqno, UUID: uuid}
	return answer
}

func observeAll(tracker *Tracker, polls ...answers) *Tracker {
	for i, poll := range polls {
		tracker.Observe(Poll{At: time.Unix(int64(i), 0), Map: twoNodes, Answers: poll})
	}
	return tracker
}

func TestAReplicaMayHaveLostWritesUnlessItStoppedCleanly(t *testing.T) {
	for name, c := range map[string]struct {
		later []workercmd.Copies
		safe  bool
	}{
		"a clean stop":                       {[]workercmd.Copies{loadedAgain(1, "2", 1, 100)}, true},
		"two clean stops":                    {[]workercmd.Copies{loadedAgain(1, "2", 1, 100), loadedAgain(1, "3", 1, 100)}, true},
		"a crash":                            {[]workercmd.Copies{loadedAgain(1, "2", 2, 100)}, false},
		"a crash before the admission":       {[]workercmd.Copies{loadedAgain(1, "2", 1, 100), loadedAgain(1, "3", 2, 100)}, false},
		"a crash that other writes cover up": {[]workercmd.Copies{loadedAgain(1, "2", 1, 100), loadedAgain(1, "3", 2, 900)}, false},
	} {
		for _, ids := range []bool{true, false} {
			polls := []answers{{"A": serving(0, "1"), "B": serving(1, "1")}}
			for _, answer := range c.later {
				polls = append(polls, answers{"B": answer})
			}
			for _, poll := range polls {
				for node, answer := range poll {
					if !ids {
						answer.Load = ""
					}
					poll[node] = answer
				}
			}
			require.Equal(t, c.safe, observeAll(New(), polls...).Lacks(0, twoNodes[0], []string{"B"}) == nil, "%s, with IDs: %v", name, ids)
		}
	}
}

// In the record, A has an active on branch 10 at seqno 100, and a replica on branch 20 at seqno 50.
func TestACleanStopIsProvedAfterUnrecordedSwaps(t *testing.T) {
	record, err := os.ReadFile("testdata/records/all_branches.json") // don't adapt it to a change: clusters have such records
	require.NoError(t, err)
	for name, c := range map[string]struct {
		second workercmd.Copy
		want   restart
	}{
		"a clean stop":      {workercmd.Copy{State: mcbp.VBucketActive, UUID: 20, HighSeqno: 50}, clean},
		"a crash":           {workercmd.Copy{State: mcbp.VBucketActive, UUID: 21, HighSeqno: 50}, killed},
		"older files":       {workercmd.Copy{State: mcbp.VBucketActive, UUID: 20, HighSeqno: 49}, killed},
		"no active on disk": {workercmd.Copy{State: mcbp.VBucketPending, UUID: 20, HighSeqno: 50}, killed},
	} {
		tracker, err := Load(store.BucketDoc{UUID: "u", Map: twoNodes}, record)
		require.NoError(t, err)
		copies := map[uint16]workercmd.Copy{0: {State: mcbp.VBucketDead, UUID: 10, HighSeqno: 100}, 1: c.second}
		require.Equal(t, c.want, tracker.detectRestart("A", workercmd.Copies{Load: "2", Copies: copies}), name)
	}
}

func TestAFencedActiveHasLostNothingOnlyIfItsAgentAndItsFileAgree(t *testing.T) {
	for name, c := range map[string]struct {
		fencedLoad  string
		uuid, seqno uint64
		intact      bool
	}{
		"as the fence left it":      {"1", 1, 100, true},
		"with writes after a poll":  {"1", 1, 120, true},
		"the agent has no proof":    {"", 1, 100, false},
		"the fence is an older one": {"0", 1, 100, false},
		"on another branch":         {"1", 2, 100, false},
		"from older files":          {"1", 1, 99, false},
	} {
		for _, newManager := range []bool{false, true} {
			tracker := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")})
			if newManager {
				record, err := tracker.TakeRecord("u")
				require.NoError(t, err)
				tracker, err = Load(store.BucketDoc{UUID: "u", Map: twoNodes}, record)
				require.NoError(t, err)
			}
			restarted := loadedAgain(0, "2", c.uuid, c.seqno)
			stopped := restarted.Copies[0]
			stopped.State = mcbp.VBucketDead
			restarted.Copies[0], restarted.FencedLoad = stopped, c.fencedLoad
			observeAll(tracker, answers{"A": restarted})
			require.Equal(t, c.intact, tracker.inSync(Key{0, "A"}), "%s, new manager: %v", name, newManager)
			require.True(t, tracker.gaps[Key{1, "A"}].Forgot, "nothing shows that the replica's last changes were written")
		}
	}
}

// The manager never learns that A has admitted clients, and B dies later.
func TestCrashIsDetectedEvenIfAdmissionResponseWasLost(t *testing.T) {
	healthy := answers{"A": serving(0, "1"), "B": serving(1, "1")}
	restarted := answers{"A": loadedAgain(0, "2", 2, 100), "B": serving(1, "1")}
	tracker := observeAll(New(), healthy, restarted)
	require.Nil(t, tracker.Decided(time.Unix(2, 0), 0, twoNodes[0], twoNodes[0], restarted))
	observeAll(tracker, answers{"A": loadedAgain(0, "3", 3, 100)})
	require.NotNil(t, tracker.Lacks(0, twoNodes[0], []string{"A"}))
}

func TestWithoutARecordRestartedCopiesMayHaveLostWrites(t *testing.T) {
	for _, seqno := range []uint64{100, 0} { // the lost writes may have been the bucket's first
		poll := answers{"A": loadedAgain(0, "2", 2, seqno), "B": loadedAgain(1, "2", 2, seqno)}
		delete(poll["A"].Copies, 1)
		delete(poll["B"].Copies, 0)
		require.NotNil(t, observeAll(New(), poll).Decided(time.Unix(1, 0), 0, twoNodes[0][:1], twoNodes[0][:1], poll), "at seqno %d", seqno)
	}
}

func TestAnUpgradeRaisesNoAlarm(t *testing.T) {
	tracker := observeAll(New(), answers{"A": serving(0, ""), "B": serving(1, "")}, answers{"A": serving(0, "1"), "B": serving(1, "")})
	require.Empty(t, tracker.gaps)
}

func TestTheNextManagerKnowsIncarnationsAndUnadmittedCopies(t *testing.T) {
	restarted := loadedAgain(0, "2", 2, 95)
	restarted.Loaded = map[uint16]uint64{0: 90}
	tracker := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")}, answers{"A": restarted})
	stored, err := tracker.TakeRecord("u")
	require.NoError(t, err)
	kept, err := os.ReadFile("testdata/records/loads.json") // don't adapt it to a change: clusters have such records
	require.NoError(t, err)
	for _, record := range [][]byte{stored, kept} {
		next, err := Load(store.BucketDoc{UUID: "u", Map: twoNodes}, record)
		require.NoError(t, err)
		require.Equal(t, map[string]incarnation{"A": {ID: "2"}, "B": {ID: "1", Admitted: true}}, next.incarnations)
		require.Equal(t, map[Key]uint64{{0, "A"}: 90}, next.unadmitted, "a replica takes no changes from clients")
	}
}

func TestNodeRefusingClientsIsReportedBeforeNextPoll(t *testing.T) {
	healthy, up := answers{"A": serving(0, "1"), "B": serving(1, "1")}, func(string) bool { return true }
	tracker := observeAll(New(), healthy)
	tracker.Refused("A", time.Unix(1, 0))
	safety := tracker.Safety(time.Unix(1, 0), twoNodes, up)
	require.Equal(t, []int{1, 1}, []int{safety.Dead, safety.OutOfSync})

	tracker.Observe(Poll{At: time.Unix(2, 0), Map: twoNodes, Answers: healthy})
	safety = tracker.Safety(time.Unix(2, 0), twoNodes, up)
	require.Zero(t, safety.Dead+safety.OutOfSync)
}

// No janitor runs during a rebalance, so only the watch sees that A has got a second active.
func TestACleanStopIsRecognisedAfterAMove(t *testing.T) {
	tracker, moved := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")}), serving(0, "1")
	moved.Copies[1] = moved.Copies[0]
	chains := vbmap.Map{{"A", "B"}, {"A", "B"}}
	tracker.Watch(Poll{At: time.Unix(2, 0), Map: chains, Answers: answers{"A": moved}}, []string{"A"}, chains, false)
	moved.Admits, moved.Load = false, "2"
	require.Equal(t, clean, tracker.detectRestart("A", moved))
}
