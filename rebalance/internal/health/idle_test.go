package health

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/test/seeds"
)

// countingEngine has the counters of five buckets, named as in engine 8.0.
type countingEngine struct {
	t        *testing.T
	names    []string
	buckets  map[string]map[string]uint64
	requests uint64
	// changed is when each bucket's copies last changed, or zero if the polls don't know.
	changed  map[string]time.Time
	reader   usageReader
	readings []string
}

func newCountingEngine(t *testing.T) *countingEngine {
	e := &countingEngine{
		t: t, names: []string{"a", "b", "c", "d", "e"}, buckets: map[string]map[string]uint64{}, changed: map[string]time.Time{},
	}
	for _, name := range e.names {
		e.buckets[name] = map[string]uint64{
			"cmd_lookup": 0, "cmd_mutation": 0, "ep_data_read_failed": 0, "ep_data_write_failed": 0, "ep_max_size": 1000,
		}
		e.changed[name] = time.Unix(1, 0)
	}
	e.requests = 77 // for a bucket that has been deleted
	e.check()
	e.check()
	return e
}

func (e *countingEngine) stats(_ context.Context, bucket string) (statistics, error) {
	e.readings = append(e.readings, bucket)
	output := statistics{"cmd_total_ops": fmt.Sprint(e.requests)}
	for key, value := range e.buckets[bucket] {
		output[key] = fmt.Sprint(value)
	}
	return output, nil
}

func (e *countingEngine) failures(_ context.Context, bucket string) (statistics, error) {
	current := e.buckets[bucket]
	return statistics{
		"ep_data_read_failed":  fmt.Sprint(current["ep_data_read_failed"]),
		"ep_data_write_failed": fmt.Sprint(current["ep_data_write_failed"]),
	}, nil
}

func (e *countingEngine) idleSince(_ context.Context, bucket string) time.Time {
	return e.changed[bucket]
}

// request is a client's request that increases some counters.
func (e *countingEngine) request(bucket string, counters ...string) {
	e.requests++
	for _, counter := range counters {
		e.buckets[bucket][counter]++
	}
}

// check requires that the usage of each bucket is what a reading would show, and returns the
// buckets that were read.
func (e *countingEngine) check() []string {
	e.readings = nil
	all, err := e.reader.read(e.t.Context(), e, e.names)
	require.NoError(e.t, err)
	read := e.readings
	for _, name := range e.names {
		output, _ := e.stats(e.t.Context(), name)
		actual, err := output.usage()
		require.NoError(e.t, err)
		require.Equal(e.t, actual, all[name], name)
	}
	return read
}

func TestIdleBucketsAreReadRoundRobin(t *testing.T) {
	e := newCountingEngine(t)
	for _, name := range append(e.names, "a") {
		assert.Equal(t, []string{name}, e.check())
	}

	e.request("e", "cmd_lookup", "cmd_get")
	assert.ElementsMatch(t, e.names, e.check(), "it isn't known which bucket has had the request")
	e.request("e", "cmd_lookup", "cmd_get")
	assert.Equal(t, []string{"b", "e"}, e.check(), "the busy bucket accounts for this one")

	e.buckets["e"]["mem_used"], e.changed["d"] = 901, time.Time{}
	e.check()
	for range 3 {
		assert.Subset(t, e.check(), []string{"d", "e"}, "without polls, or nearly full, a bucket is never idle")
	}
}

func TestNoFaultOfAnIdleBucketIsMissed(t *testing.T) {
	e, rng, readings := newCountingEngine(t), seeds.Rand(), 0
	const checks = 2000
	for range checks {
		bucket := e.names[rng.IntN(len(e.names))]
		switch rng.IntN(40) {
		case 0:
			e.request(bucket, "cmd_lookup", "cmd_get", "ep_data_read_failed")
		case 1:
			e.request(bucket, "cmd_mutation", "ep_tmp_oom_errors")
		case 2: // a replica gets a change
			e.changed[bucket] = e.changed[bucket].Add(time.Second)
			e.buckets[bucket]["curr_items_tot"]++
		case 3: // a request for no bucket
			e.requests++
		case 4: // a backup, or a new state that can't be saved
			e.buckets[bucket][[]string{"ep_data_read_failed", "ep_data_write_failed"}[rng.IntN(2)]]++
		}
		readings += len(e.check())
	}
	assert.Less(t, readings, checks*len(e.names)/2)
}

func TestAnIdleBucketIsNotAskedWhetherItIsLoaded(t *testing.T) {
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	defer func() { assert.NoError(t, node.Close()) }()
	since := time.Unix(1, 0)
	connect := Connector(func(string) (kv.Endpoint, bool) { return kv.Endpoint{Addr: node.Addr()}, true }, time.Minute,
		func(context.Context, string, string) time.Time { return since })
	c, err := connect(t.Context(), "n0")
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.Close()) }()
	missing := func() bool {
		unready, err := c.Unready(t.Context(), []string{"orders"})
		require.NoError(t, err)
		return len(unready) > 0
	}
	assert.True(t, missing(), "the check must have seen the bucket itself")
	assert.True(t, missing())

	require.NoError(t, node.CreateBucket("orders", 4))
	assert.False(t, missing())
	require.NoError(t, c.(*connection).DeleteBucket(t.Context(), "orders"))
	assert.False(t, missing(), "the node isn't asked")
	since = time.Time{}
	require.Eventually(t, func() bool { // the node also closes the connection that has selected the bucket
		unready, err := c.Unready(t.Context(), []string{"orders"})
		return err == nil && len(unready) > 0
	}, time.Minute, time.Millisecond)
}
