package restarts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

// A restarted active has diverged, and is saved, deleted and rebuilt. Its disk stalls at some point
// of that repair, so a second crash brings the old copy back, in whichever state its file has.
func TestASecondCrashAtAnyPointOfARepairNeedsNoOperator(t *testing.T) {
	race.Never(t)
	// With outdated files, the old copy is on the same branch as its replica, so only the seqno at
	// its first start shows that they have diverged.
	starts := map[string]func(*cluster) string{"a crash": (*cluster).crashBehind, "outdated files": (*cluster).stopWithOutdatedFiles}
	for name, stop := range starts {
		for stall := time.Duration(0); stall < 100*time.Millisecond; stall += long.Choose(40*time.Millisecond, 4*time.Millisecond) {
			t.Run(fmt.Sprint(name, " after ", stall), func(t *testing.T) {
				inCluster(t, 1, func(t *testing.T, c *cluster) {
					node := stop(c)
					c.store.fails.Store(true)
					c.start(node)
					actortest.Elapse(5 * time.Second)
					c.delete("old", 3)
					actortest.Elapse(1500 * time.Millisecond)
					c.store.fails.Store(false)

					repaired := make(chan struct{})
					go func() {
						defer close(repaired)
						_, err := c.manager.Janitor(t.Context())
						assert.NoError(t, err)
					}()
					actortest.Elapse(stall)
					c.engines[node].SetDiskRate(kvnode.DiskStalled)
					actortest.Elapse(time.Second)
					c.kill(node)
					<-repaired
					c.start(node)
					c.settle()
					c.settle()

					c.requireHealthy()
					c.requireDocuments("new", 5)
					c.requireEqualCopies()
				})
			})
		}
	}
}
