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

// awaitingB returns a tracker that has seen A come back with the data of its previous start.
func awaitingB() *Tracker {
	return observeAll(New(),
		answers{"A": serving(0, "1"), "B": serving(1, "1")},
		answers{"A": loadedAgain(0, "2", 1, 100), "B": loadedAgain(1, "2", 1, 100)},
		answers{"A": serving(0, "2"), "B": serving(1, "2")},
		answers{"A": loadedAgain(0, "3", 1, 100)},
	)
}

func TestSyncStateOfUnchangedCopyIsDecidedWhenPeerResponds(t *testing.T) {
	stopped, ahead, wiped := loadedAgain(1, "3", 1, 100), loadedAgain(1, "3", 1, 100), workercmd.Copies{Load: "3"}
	ahead.Copies[0] = workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 101, Complete: 101, Persisted: 101, UUID: 1}
	for name, c := range map[string]struct {
		meanwhile func(*Tracker)
		peer      workercmd.Copies
		inSync    bool
	}{
		"the peer has the same":    {nil, stopped, true},
		"the peer has more":        {nil, ahead, false},
		"the peer has crashed":     {nil, loadedAgain(1, "3", 2, 100), false},
		"the peer has no files":    {nil, wiped, false},
		"the copy has crashed":     {func(tr *Tracker) { observeAll(tr, answers{"A": loadedAgain(0, "4", 2, 100)}) }, stopped, false},
		"the chain has changed":    {func(tr *Tracker) { tr.Rechained(0, vbmap.Chain{"A", "B", "C"}, twoNodes[0]) }, stopped, false},
		"an older release has led": {func(tr *Tracker) { tr.CheckEpoch(store.BucketDoc{Epoch: 9, Map: twoNodes}) }, stopped, false},
	} {
		tracker := awaitingB()
		require.NotNil(t, tracker.Lacks(0, twoNodes[0], []string{"A"}), "B may have later writes")
		if c.meanwhile != nil {
			c.meanwhile(tracker)
		}
		observeAll(tracker, answers{"A": loadedAgain(0, tracker.incarnations["A"].ID, 1, 100), "B": c.peer})
		require.Equal(t, c.inSync, tracker.inSync(Key{0, "A"}), name)
	}
}

func TestTheNextManagerKnowsUndecidedGapsAndRefusedIncarnations(t *testing.T) {
	tracker := awaitingB()
	tracker.Admitting("A")
	tracker.AdmissionRefused("A")
	stored, err := tracker.TakeRecord("u")
	require.NoError(t, err)
	kept, err := os.ReadFile("testdata/records/undecided.json") // don't adapt it to a change: clusters have such records
	require.NoError(t, err)
	for _, record := range [][]byte{stored, kept} {
		next, err := Load(store.BucketDoc{UUID: "u", Map: twoNodes}, record)
		require.NoError(t, err)
		require.True(t, next.gaps[Key{0, "A"}].Undecided)
		require.True(t, next.HasRefused("A"))

		observeAll(next, answers{"A": loadedAgain(0, "4", 2, 100)})
		require.False(t, next.HasRefused("A"), "the next load may be admitted")
		require.Equal(t, map[string]string{"A": "3"}, next.RefusedIncarnations(), "but the node's outage goes on")
		next.Admitted("A", time.Unix(9, 0))
		require.Empty(t, next.RefusedIncarnations())
	}
}

func TestNewBranchDistinguishesCleanRestartFromRestoredOldFiles(t *testing.T) {
	tracker := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")}, answers{"A": loadedAgain(0, "2", 1, 100)})
	require.True(t, tracker.NeedsBranch("A"))
	tracker.NoteBranch("A", loadedAgain(0, "2", 7, 100))
	require.False(t, tracker.NeedsBranch("A"))
	tracker.Admitting("A")
	stored, err := tracker.TakeRecord("u")
	require.NoError(t, err)
	kept, err := os.ReadFile("testdata/records/branched.json") // don't adapt it to a change: clusters have such records
	require.NoError(t, err)
	for _, record := range [][]byte{stored, kept} {
		for branch, expected := range map[uint64]restart{7: clean, 1: killed} {
			next, err := Load(store.BucketDoc{UUID: "u", Map: twoNodes}, record)
			require.NoError(t, err)
			require.Equal(t, expected, next.detectRestart("A", loadedAgain(0, "3", branch, 100)))
		}
	}
}

// A new manager has only the stored sums of seqnos to go by. Changes since the engine's start, such
// as expirations, must not make up for what the files lack.
func TestChangesBeforeAdmissionDoNotHideOlderFilesFromANewManager(t *testing.T) {
	stored, err := observeAll(New(), answers{"A": serving(0, "1"), "B": serving(1, "1")}).TakeRecord("u")
	require.NoError(t, err)
	next, err := Load(store.BucketDoc{UUID: "u", Map: twoNodes}, stored)
	require.NoError(t, err)

	restarted := loadedAgain(0, "2", 1, 105)
	restarted.Loaded = map[uint16]uint64{0: 100}
	require.False(t, next.hasOlderFiles("A", restarted))
	restarted.Loaded[0] = 90
	require.True(t, next.hasOlderFiles("A", restarted))
}

// A node without actives can't prove that its stop was clean.
func TestASoleCopyThatIsHeldOfflineHasNothingToLoseInARestart(t *testing.T) {
	chains := vbmap.Map{{"A"}}
	for _, isPromoted := range []bool{false, true} {
		tracker := New()
		observe := func(load string, state mcbp.VBucketState, admits bool) {
			copies := map[uint16]workercmd.Copy{0: {State: state, HighSeqno: 100, Complete: 100, Persisted: 100, UUID: 1}}
			tracker.Observe(Poll{At: time.Unix(1, 0), Map: chains, Answers: answers{"A": {Load: load, Admits: admits, Copies: copies}}})
		}
		observe("1", mcbp.VBucketActive, true)
		observe("2", mcbp.VBucketActive, false)
		observe("2", mcbp.VBucketDead, true)
		if isPromoted {
			tracker.Compared(Key{0, "A"})
		}
		observe("3", mcbp.VBucketDead, false)
		require.Equal(t, isPromoted, tracker.ActiveHasGap(chains))
	}
}
