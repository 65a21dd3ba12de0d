//go:build long

package faults

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/test/race"
)

// The manager dies after one of its writes to the store, while it fails over and rebuilds some
// buckets, or while the node returns to them.
func TestABucketWaitsThroughTheDeathOfTheManager(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	const death = "aim write %d halt-manager, spring, stop-manager, start-manager"
	for name, story := range map[string]string{
		"failover": "cut n1, " + death + ", settle, join n1",
		"return":   "cut n1, settle, join n1, " + death,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := shape{nodes: 3, replicas: 1, agents: true, declared: []string{firstBucket, "logs:replicas=0"}}
			diesAfter := func(write int) bool {
				var all counts
				t.Run(fmt.Sprint(write), func(t *testing.T) {
					steps := "auto after_s=5 rebuild_after_s=1 add_back_after_s=3, " +
						fmt.Sprintf(story, write) + ", settle, losses, status"
					outcomes := simulate(t, s, 1, strings.Split(steps, ", "), &all)
					assert.Equal(t, []string{"vbuckets with a possible loss: 0", "status: count 0, rebuild pending: false"},
						outcomes, steps)
					if !*everyInterruption {
						assert.Positive(t, all.aimed.Load(), "the manager has not died")
					}
				})
				return all.aimed.Load() > 0
			}
			if !*everyInterruption {
				diesAfter(6)
				return
			}
			for write := 1; diesAfter(write); {
				write++
			}
		})
	}
}
