package hosts

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// No node can take one of the missing replicas. The rebuild must build the others, and that one as
// soon as any engine has been restarted.
func (p *partitionedCluster) blockedRebuild() {
	operator, lost := p.hosts[0], p.hosts[3]
	chains := p.chains(operator)
	vb := slices.IndexFunc(chains, func(c vbmap.Chain) bool { return c.Contains(lost.node()) })
	targets := slices.DeleteFunc(slices.Clone(p.hosts), func(h *host) bool { return chains[vb].Contains(h.node()) })
	operator.shearpin("maintenance on --for 1h") // the janitor would release the snapshots
	for _, h := range targets {
		for attempt := 1; !p.tryToBlock(h, p.hostOf(chains[vb].Active()), uint16(vb)); attempt++ {
			require.Less(p.t, attempt, 50, "the engine may no longer have the bug")
		}
	}
	// The engine knows the interrupted load by the memory address of its request. A new load that
	// gets the same address would end the block.
	operator.shearpin("buckets edit orders --copy dcp")
	operator.shearpin("maintenance off")
	p.awaitHealthy()
	operator.shearpin("auto-failover on --after 2s --add-back-after never")
	p.split(lost)
	p.awaitWithoutReplica(vb)
	p.awaitStatus("restart the node's engine")

	operator.shearpin("auto-failover on --after 2m")
	for _, h := range slices.Backward(targets) {
		h.run("systemctl restart shearpin-engine")
		p.awaitWithoutReplica()
		p.awaitHealthy()
		p.eventually(func(c *assert.CollectT) { assert.Zero(c, p.unreadable()) }) // the last poll may be older than the restart
	}
	p.writeEverywhere("rebuilt")
	p.healAndAddBack(lost)
}

// tryToBlock closes a connection while the engine loads a vbucket's files for it. Engine 8.0 then
// often refuses the vbucket until it is restarted.
func (p *partitionedCluster) tryToBlock(h, source *host, vb uint16) (blocked bool) {
	ctx, client, loader := p.t.Context(), p.connect(h), p.connect(h)
	require.NoError(p.t, client.DownloadSnapshot(ctx, vb, p.endpoint(source)))
	p.eventually(func(c *assert.CollectT) {
		status, err := client.SnapshotStatus(ctx, vb)
		require.NoError(c, err)
		assert.Equal(c, kv.SnapshotAvailable, status)
	})
	h.run("systemctl kill --signal STOP shearpin-engine") // the engine must find the end of the connection right behind the request
	sending, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	_, err := loader.Do(sending, &mcbp.Packet{
		Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(mcbp.VBucketReplica)},
		Datatype: mcbp.DatatypeJSON, Value: []byte(`{"use_snapshot":"fbr"}`),
	})
	require.ErrorIs(p.t, err, context.DeadlineExceeded)
	_ = loader.Close() // the timeout may have closed it
	h.run("systemctl kill --signal CONT shearpin-engine")
	p.eventually(func(c *assert.CollectT) {
		copies, err := client.VBucketStates(ctx)
		require.NoError(c, err)
		assert.Contains(c, copies, vb)
	})
	retry := time.NewTicker(100 * time.Millisecond) // the engine gives the same answer while it is still loading
	defer retry.Stop()
	for range 20 {
		if err = client.SetVBucket(ctx, vb, mcbp.VBucketReplica, nil); err == nil {
			break
		}
		require.ErrorIs(p.t, err, mcbp.StatusKeyExists)
		<-retry.C
	}
	require.NoError(p.t, errors.Join(client.DeleteVBucket(ctx, vb), client.ReleaseSnapshot(ctx, vb)))
	return err != nil
}
