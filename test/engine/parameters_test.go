package engine

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

func TestForceAcceptIsRequiredByLWWBucketsAndRejectedByOthers(t *testing.T) {
	const setWithMeta, forceAccept = 0xa2, 2
	for resolution, c := range map[string]struct {
		options uint32
		// later is the answer to a version with a higher CAS and a lower revision.
		later mcbp.Status
	}{"seqno": {0, mcbp.StatusKeyExists}, "lww": {forceAccept, mcbp.StatusSuccess}} {
		name := newName()
		b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "persistent")+";conflict_resolution_type="+resolution)
		b.serve()
		b.fill(3, 1)
		set := func(rev, cas uint64, options uint32) mcbp.Status {
			x := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(make([]byte, 8), rev), cas)
			answer, err := b.Do(t.Context(), &mcbp.Packet{
				Opcode: setWithMeta, VBucket: 3, Key: []byte("other"),
				Extras: binary.BigEndian.AppendUint32(x, options), Value: []byte("v"),
			})
			require.NoError(t, err)
			return answer.Status()
		}
		assert.Equal(t, mcbp.StatusInvalid, set(5, 100, c.options^forceAccept), resolution)
		assert.Equal(t, mcbp.StatusSuccess, set(5, 100, c.options), resolution)
		assert.Equal(t, c.later, set(4, 200, c.options), resolution)
	}
}

func TestSetParamRejectsInvalidBucketSettings(t *testing.T) {
	name := newName()
	b := createConfigured(t, theNode(t), name, bucketConfig(name, 16, "ephemeral"))
	require.NoError(t, b.SetParam(t.Context(), "durability_min_level", "majority"))
	for key, value := range map[string]string{
		"conflict_resolution_type": "lww", "durability_min_level": "persist_to_majority", "persistent_metadata_purge_age": "60",
		"max_ttl": "2147483648", "compression_mode": "x",
	} {
		assert.ErrorIs(t, b.SetParam(t.Context(), key, value), mcbp.StatusInvalid, key)
	}
}
