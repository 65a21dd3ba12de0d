//go:build long

package rebalance_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// Near its quota, an engine refuses new streams. Each case has one step of the moves from n0 to n2 meet that refusal.
func TestAMoveWaitsUntilItsProducerHasMemoryForAStream(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		step, producer string
		takeover       bool
		status         mcbp.Status
	}{
		{"stream", "n0", false, mcbp.StatusNoMemory},
		{"takeover", "n0", true, mcbp.StatusTemporaryFailure},
		{"open", "n2", false, mcbp.StatusTemporaryFailure},
	} {
		// begin returns a world in which the producer refuses for that long.
		begin := func(t *testing.T, refusing time.Duration, options ...worldOption) (*world, map[string]string) {
			script := fault.NewScript(1)
			w := newWorldOf(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}, noFault, func(o *kvnode.Options) {
				if o.Name == test.producer {
					o.Faults = script
				}
			}, append(options, func(c *rebalance.Config) { c.Limits.Move.Stream = 2 * time.Minute })...)
			written := w.write(40, "first ")
			require.NoError(t, w.rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)
			until := time.Now().Add(refusing)
			rule, err := script.Add(fault.Rule{
				Match: fault.Match{
					Role: fault.Producer, Direction: fault.Received, Frames: fault.Requests, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq},
					Where: func(f mcbp.Frame) bool { return (f.Extras()[3]&1 == 1) == test.takeover && time.Now().Before(until) },
				},
				Do: fault.Answer{Status: test.status},
			})
			require.NoError(t, err)
			t.Cleanup(func() { assert.Greater(t, rule.Count(), 1) })
			return w, written
		}
		request := rebalance.Request{Keep: []string{"n1", "n2"}}
		passes := func(t *testing.T, options ...worldOption) {
			w, written := begin(t, 45*time.Second, options...)
			require.NoError(t, w.rebalance(request).Err)
			w.requireAll(written)
			w.requireClean()
		}
		t.Run(test.step+" passes", func(t *testing.T) { inVirtualTime(t, func(t *testing.T) { passes(t) }) })
		t.Run(test.step+" passes with agents", func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) { passes(t, agents{}.beside(t)) })
		})
		t.Run(test.step+" lasts", func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w, _ := begin(t, time.Hour)
				err := w.rebalance(request).Err
				require.ErrorIs(t, err, test.status)
				assert.ErrorContains(t, err, "node "+test.producer+": still refuses streams after 2m0s")
				assert.ErrorContains(t, err, "@ns_server")
				var failed *rebalance.MoveError
				require.ErrorAs(t, err, &failed)
				assert.EqualValues(t, test.step, failed.Step)
			})
		})
	}
}
