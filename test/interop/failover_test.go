package interop

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// failover has a consumer follow vbuckets whose active is lost while it is ahead of the replica:
// the replica's history continues from an earlier seqno, and the consumer has to roll back to it.
// The test makes the failover by hand.
func (w *world) failover(k *tracker, c client) {
	w.t.Helper()
	written := map[string]string{}
	round := func(name string) {
		for i := range 2 * vbuckets {
			key, value := fmt.Sprintf("key-%d", i), fmt.Sprintf(`"%s %d"`, name, i)
			require.NoError(w.t, c.set(key, value))
			written[key] = value
		}
	}
	round("replicated")
	before := w.awaitReplicated()
	w.leave()
	w.chains = before

	round("not replicated")
	lost := map[string]bool{}
	for i := range vbuckets {
		key := fmt.Sprintf("lost-%d", i)
		require.NoError(w.t, c.set(key, `"lost with n0"`))
		lost[key] = true
	}
	w.requireSeen(k)

	w.promote("n0")
	round("after")
	_, rollbacks := w.requireSeen(k)
	require.NotZero(w.t, rollbacks, "nobody had to go back")
	for key, value := range written {
		require.NoError(w.t, check(c, key, value))
	}
	for key := range lost {
		if before[vbucketOf(key)].Active() != "n0" {
			require.NoError(w.t, check(c, key, `"lost with n0"`))
		} else {
			require.NoError(w.t, check(c, key, ""), "it was on n0 alone")
		}
	}
}

// awaitReplicated waits until the replicas have everything, and returns the map.
func (w *world) awaitReplicated() vbmap.Map {
	w.t.Helper()
	chains, err := w.cluster.Map(w.ctx, bucketName)
	require.NoError(w.t, err)
	for vb, chain := range chains {
		active := w.dial(chain.Active())
		seqnos, err := mcbp.ParseVBSeqnos(active.ok(&mcbp.Packet{Opcode: mcbp.OpGetAllVBSeqnos, Extras: []byte{0, 0, 0, 1}}).Value())
		require.NoError(w.t, err)
		at := slices.IndexFunc(seqnos, func(s mcbp.VBSeqno) bool { return int(s.VBucket) == vb })
		require.GreaterOrEqual(w.t, at, 0)
		replica := w.dial(chain.Replicas()[0])
		replica.ok(&mcbp.Packet{ // answered when it is there
			Opcode: mcbp.OpSeqnoPersistence, VBucket: uint16(vb), Extras: binary.BigEndian.AppendUint64(nil, seqnos[at].Seqno),
		})
		require.NoError(w.t, active.Close())
		require.NoError(w.t, replica.Close())
	}
	return chains
}

// promote promotes replicas in place of the failed node's actives, and tells all nodes.
func (w *world) promote(failed string) {
	w.t.Helper()
	conns := map[string]*rawConn{}
	for _, node := range []string{"n0", "n1", "n2"} {
		conns[node] = w.dial(node)
	}
	set := func(node string, vb int, state mcbp.VBucketState) {
		conns[node].ok(&mcbp.Packet{Opcode: mcbp.OpSetVBucket, VBucket: uint16(vb), Extras: []byte{byte(state)}})
	}
	config := map[string]any{}
	require.NoError(w.t, json.Unmarshal(conns["n1"].ok(&mcbp.Packet{Opcode: mcbp.OpGetClusterConfig}).Value(), &config))
	table := config["vBucketServerMap"].(map[string]any)["vBucketMap"].([]any)
	w.chains = w.chains.Clone()
	for vb, chain := range w.chains {
		if chain.Active() != failed {
			continue
		}
		set(failed, vb, mcbp.VBucketDead)
		promoted := chain.Replicas()[0]
		set(promoted, vb, mcbp.VBucketActive)
		w.chains[vb] = vbmap.Chain{promoted, ""}
		row := table[vb].([]any)
		table[vb] = []any{row[1], -1}
	}
	revision := uint64(config["rev"].(float64)) + 1
	config["rev"] = revision
	text, err := json.Marshal(config)
	require.NoError(w.t, err)
	extras := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, 1), revision)
	for _, conn := range conns {
		conn.ok(&mcbp.Packet{Opcode: mcbp.OpSetClusterConfig, Key: []byte(bucketName), Extras: extras, Value: text})
		require.NoError(w.t, conn.Close())
	}
}
