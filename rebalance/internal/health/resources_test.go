package health

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// bucketStats answers STAT with the entries of a group, and refuses groups that it doesn't have.
type bucketStats map[string]map[string]string

func (n bucketStats) Stats(_ context.Context, group string, each func(key, value string)) error {
	entries, ok := n[group]
	if !ok {
		return mcbp.StatusKeyNotFound
	}
	for key, value := range entries {
		each(key, value)
	}
	return nil
}

// engine has an engine's statistics for 20,000 documents of 1,000 bytes.
func engine(more map[string]string) bucketStats {
	output := map[string]string{
		"mem_used": "23225088", "ep_max_size": "104857600", "ep_kv_size": "21640976",
		"ep_value_size": "20320976", "curr_items_tot": "20000",
		"ep_db_file_size": "37822884", "ep_db_data_size": "21358856", "ep_mutation_mem_ratio": "0.93",
		"ep_bucket_type": "persistent", "ep_data_write_failed": "7",
	}
	maps.Copy(output, more)
	return bucketStats{"": output}
}

func TestALimitOnConnectionsThatHasWrappedAroundIsNone(t *testing.T) {
	limits := map[string]string{"max_user_connections": "256", "max_system_connections": "18446744073709549310"}
	u, err := ReadUsage(t.Context(), engine(limits))
	require.NoError(t, err)
	assert.Zero(t, u.Connections.System.Limit)
}

func TestReadUsage(t *testing.T) {
	free := uint64(5000)
	for name, test := range map[string]struct {
		node bucketStats
		want Usage
	}{
		"values can be ejected": {engine(map[string]string{"ep_item_eviction_policy": "value_only"}), Usage{
			Memory: Memory{Used: 23225088, Quota: 104857600, Full: 97517568, Documents: 1320000, Items: 20000, Ejects: EjectsValues},
			Disk:   Disk{Used: 37822884, Data: 21358856, Reusable: 16464028, Failures: 7},
		}},
		"documents can be ejected": {engine(map[string]string{"ep_item_eviction_policy": "full_eviction"}), Usage{
			Memory: Memory{Used: 23225088, Quota: 104857600, Full: 97517568, Items: 20000, Ejects: EjectsDocuments},
			Disk:   Disk{Used: 37822884, Data: 21358856, Reusable: 16464028, Failures: 7},
		}},
		"a cache": {
			bucketStats{
				"": {
					"mem_used": "300", "ep_max_size": "1000", "ep_kv_size": "200",
					"ep_bucket_type": "ephemeral", "ep_ephemeral_full_policy": "auto_delete",
				},
			},
			Usage{Memory: Memory{Used: 300, Quota: 1000, Full: 1000, Ejects: EjectsDocuments}},
		},
		"in memory only": {
			bucketStats{
				"": {
					"mem_used": "300", "ep_max_size": "1000", "ep_kv_size": "200",
					"ep_bucket_type": "ephemeral", "ep_ephemeral_full_policy": "fail_new_data",
				},
			},
			Usage{Memory: Memory{Used: 300, Quota: 1000, Full: 1000, Documents: 200}},
		},
		"an embedded node": {
			bucketStats{
				"":         {"mem_used": "300", "ep_max_size": "1000", "ep_kv_size": "300", "ep_bucket_type": "persistent"},
				"diskinfo": {"ep_db_file_size": "700", "ep_db_data_size": "300", "disk_free": "5000", "disk_reusable": "450"},
			},
			Usage{Memory: Memory{
				Used: 300, Quota: 1000, Full: 1000, Documents: 300,
			}, Disk: Disk{Used: 700, Data: 300, Reusable: 450, Free: &free}},
		},
		"one that tells nothing": {bucketStats{"": {}}, Usage{}},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := ReadUsage(t.Context(), test.node)
			require.NoError(t, err)
			assert.Equal(t, test.want, got)
		})
	}
}

func TestReadUsageFails(t *testing.T) {
	_, err := ReadUsage(t.Context(), bucketStats{})
	require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
	_, err = ReadUsage(t.Context(), engine(map[string]string{"mem_used": "much"}))
	assert.ErrorContains(t, err, "the node's mem_used: ")
	broken := errors.New("connection lost")
	_, err = ReadUsage(t.Context(), failing{bucketStats{"": {}}, broken})
	assert.ErrorIs(t, err, broken)
}

// failing breaks when asked for its disk.
type failing struct {
	bucketStats
	err error
}

func (f failing) Stats(ctx context.Context, group string, each func(key, value string)) error {
	if group == "diskinfo" {
		return f.err
	}
	return f.bucketStats.Stats(ctx, group, each)
}

func TestTotal(t *testing.T) {
	free := uint64(7000)
	a := Usage{Memory: Memory{Used: 300, Quota: 1000, Full: 900}, Disk: Disk{Used: 10, Free: &free}}
	b := Usage{Memory: Memory{Used: 950, Quota: 1000, Full: 900}, Disk: Disk{Used: 20, Free: &free}}
	assert.Equal(t, Resources{MemoryUsed: 1250, MemoryQuota: 2000, DiskUsed: 30, DiskFree: 7000, DiskFreeKnown: true},
		total(map[string]Usage{"a": a, "b": b}))
	a.Disk.Error, b.Disk.Error = "disk is full", "disk is full"
	_, full, _ := readSigns(nil, map[string]Usage{"a": a, "b": b}, time.Now())
	assert.Equal(t, `bucket "b" has used up its memory; its disk accepts no writes: disk is full`, full)
	assert.Equal(t, Resources{}, total(nil))
}

func TestTheQuotaIsOnlyBlamedForAWarmUpIfItIsAboutFull(t *testing.T) {
	for used, want := range map[uint64]string{5: "damaged file", 93: "raise the quota", 105: "raise the quota", 800: "damaged file"} {
		assert.Contains(t, whyOutOfMemory("orders", Memory{Used: used, Quota: 100}), want, used)
	}
}
