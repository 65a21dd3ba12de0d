package cluster

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestCausesListsEachLayerWithoutTheTextThatItWraps(t *testing.T) {
	ended := &dcp.UnexpectedStreamEnd{
		VB: 17, AddOpaque: mcbp.Opaque{0xff, 0, 0x11, 0xff}, StreamOpaque: mcbp.Opaque{1}, Reason: mcbp.EndStateChanged,
	}
	err := &RebalanceError{Bucket: "orders", Err: &MoveError{
		VB: 17, From: "n0", To: "n3", Step: StepStream,
		Err: &dcp.ReplicationError{Producer: "n0", Consumer: "n3", Err: &dcp.CrashError{Role: dcp.RoleConsumer, Err: ended}},
	}}
	assert.Equal(t, []string{
		`rebalance of "orders" aborted`,
		"move of vb 17 n0→n3",
		"replication n0→n3/0",
		"consumer connection crashed",
		ended.Error(),
	}, Causes(err))
	assert.Contains(t, err.Error(),
		`rebalance of "orders" aborted: move of vb 17 n0→n3: replication n0→n3/0: consumer connection crashed: `)
	var found *dcp.UnexpectedStreamEnd
	require.ErrorAs(t, err, &found)
}

func TestCausesOfUnusualErrors(t *testing.T) {
	assert.Empty(t, Causes(nil))
	assert.Equal(t, []string{"EOF"}, Causes(io.EOF))
	assert.Equal(t, []string{"EOF"}, Causes(silent{io.EOF}), "a layer that adds nothing")
	assert.Equal(t, []string{"reading", "EOF"}, Causes(fmt.Errorf("reading: %w", io.EOF)))
	assert.Equal(t, []string{"EOF while reading", "EOF"}, Causes(fmt.Errorf("%w while reading", io.EOF)))
	several := &NodesError{Doing: "preparing", Failed: []*NodeError{{Node: "n0", Err: io.EOF}, {Node: "n1", Err: io.ErrNoProgress}}}
	assert.Equal(t, []string{several.Error(), "node n0", "EOF"}, Causes(several))
	one := &NodesError{Doing: "preparing", Failed: several.Failed[:1]}
	assert.Equal(t, []string{"preparing failed", "node n0", "EOF"}, Causes(one))
}

// silent wraps an error without adding any text.
type silent struct{ err error }

func (s silent) Error() string { return s.err.Error() }
func (s silent) Unwrap() error { return s.err }

// Names chosen by users may contain anything. The commands in errors can be pasted into
// a shell anyway.
func TestNamesInCommandsAreQuoted(t *testing.T) {
	for name, want := range map[string]string{
		"n1.rack-2": "n1.rack-2", "n1;reboot": "'n1;reboot'", "$(x)": "'$(x)'", "o'neil": `'o'\''neil'`, "": "''", "Žofie": "'Žofie'",
	} {
		assert.Equal(t, "shearpin nodes remove "+want, advice.TwoNames(name).Command)
	}
	assert.ErrorContains(t, &TwoNamesError{Nodes: []string{"n1", "n1;reboot"}}, "shearpin nodes remove 'n1;reboot'")
	assert.ErrorContains(t, &DivergedCopies{ByVB: map[uint16][]string{1: {"n1;reboot"}}},
		"shearpin add-back 'n1;reboot' --discard-diverged")
}

func TestErrorTexts(t *testing.T) {
	for want, err := range map[string]error{
		"rebalance aborted: EOF":                 &RebalanceError{Err: io.EOF},
		"move of vb 3 -→n1: EOF":                 &MoveError{VB: 3, To: "n1", Err: io.EOF},
		"node n0: EOF":                           &NodeError{Node: "n0", Err: io.EOF},
		"vb 3 has no active in its chain [- n1]": &NoActive{VB: 3, Chain: vbmap.Chain{"", "n1"}},
		"5 differences from the map: a; b; c; d; …": &Leftovers{
			Problems: []string{"a", "b", "c", "d", "e"},
		},
		"1 differences from the map: a": &Leftovers{Problems: []string{"a"}},
		`janitor could not repair "orders": EOF; EOF`: &JanitorError{
			Bucket: "orders", Errs: []error{io.EOF, io.EOF},
		},
		`janitor could not repair "orders": EOF; EOF; EOF; EOF; … (5 in all)`: &JanitorError{
			Bucket: "orders", Errs: []error{io.EOF, io.EOF, io.EOF, io.EOF, io.EOF},
		},
		"step persist of vb 3 made no progress for 2m0s: waited for n1: persistence": &StepTimeout{
			VB: 3, Step: StepPersist, WaitedFor: "n1: persistence", Limit: 2 * time.Minute,
		},

		`backfill n0→n1: status "does_not_exist" for 10s`: &EstimateError{
			Producer: "n0", Consumer: "n1", Status: "does_not_exist", Waited: 10 * time.Second,
		},
		"preparing failed on 2 nodes: node n0: EOF; the same for n1": &NodesError{
			Doing: "preparing", Failed: []*NodeError{{Node: "n0", Err: io.EOF}, {Node: "n1", Err: io.EOF}},
		},
	} {
		assert.Equal(t, want, err.Error())
	}
}

// Several goroutines may read a report at the same time.
func TestProblemDoesNotModifyTheReport(t *testing.T) {
	failed, held := errors.New("n1 failed"), errors.New("vb 3 is left alone")
	for name, problem := range map[string]func(errs []error, held map[uint16]error) error{
		"janitor": func(errs []error, held map[uint16]error) error {
			return JanitorReport{Buckets: []JanitorBucketReport{{Name: "orders", Errs: errs, Held: held}}}.Problem()
		},
		"failover": func(errs []error, held map[uint16]error) error {
			return (&BucketFailover{Name: "orders", Errs: errs, Refused: held}).Problem()
		},
	} {
		t.Run(name, func(t *testing.T) {
			errs := append(make([]error, 0, 4), failed)
			err := problem(errs, map[uint16]error{3: held})
			require.ErrorIs(t, err, failed)
			require.ErrorIs(t, err, held)
			assert.Equal(t, []error{failed, nil}, errs[:2], "what comes after the report's own")
		})
	}
}
