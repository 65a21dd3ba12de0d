package restarts

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// Virtual time passes only on the links and in pauses, so it counts the round trips in a row.
func TestTheRoundTripsAfterACrashDoNotGrowWithTheVBuckets(t *testing.T) {
	long.Only(t)
	const latency = 50 * time.Millisecond // each message takes up to this long, so it is the mean round trip
	for _, vbuckets := range []int{16, 1024} {
		t.Run(fmt.Sprint(vbuckets, " vbuckets"), func(t *testing.T) {
			inClusterOf(t, rebalance.BucketConfig{Name: "b", VBuckets: vbuckets, Replicas: 1}, latency, func(t *testing.T, c *cluster) {
				chains, err := c.manager.Map(t.Context(), "b")
				require.NoError(t, err)
				clients := map[string]*kv.Client{}
				for name := range c.engines {
					clients[name], err = kv.Connect(t.Context(), kv.Endpoint{
						Node: name, Addr: name + ":11210", Dial: c.network.Dialer("client"),
					}, "b")
					require.NoError(t, err)
					defer clients[name].Close()
				}
				var writes errgroup.Group
				for vb, chain := range chains {
					writes.Go(func() error {
						_, err := clients[chain.Active()].SetDurably(t.Context(), uint16(vb), "key", []byte("value"), 0, 0, 0)
						return err
					})
				}
				require.NoError(t, writes.Wait())
				require.NoError(t, c.manager.Await(t.Context(), rebalance.Settled))

				name := chains[0].Active()
				c.kill(name)
				c.start(name)
				started := time.Now()
				require.Eventually(t, func() bool { return c.engines[name].Statistics("b")["ep_degraded_mode"] == "false" },
					5*time.Minute, latency)
				trips := int(time.Since(started) / latency)
				t.Log(trips, "round trips")
				assert.LessOrEqual(t, trips, 100)
			})
		})
	}
}
