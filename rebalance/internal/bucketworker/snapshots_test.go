package bucketworker

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// replicaReader reads one replica, vbucket 7, through a tracker.
type replicaReader struct {
	snapshotTracker
	client *kv.Client
	status dcp.Status
	uuid   uint64
	// meanwhile runs once, while the engine answers.
	meanwhile func()
}

// read returns the complete seqno of a replica whose disk is complete at 2. end is 0 outside a
// snapshot.
func (r *replicaReader) read(high, end uint64) uint64 {
	reading, info := r.begin(r.client, r.status), kv.VBucketInfo{UUID: r.uuid, HighSeqno: high, SnapshotEnd: end, CompleteSeqno: high}
	if end > 0 {
		info.CompleteSeqno = 2
	}
	if f := r.meanwhile; f != nil {
		r.meanwhile = nil
		f()
	}
	copies := map[uint16]kv.VBucketInfo{7: info}
	r.finish(reading, copies, r.status)
	return copies[7].CompleteSeqno
}

// request counts a stream request that has been answered.
func (r *replicaReader) request(vb uint16) {
	r.status.VBucketRequests = maps.Clone(r.status.VBucketRequests)
	r.status.VBucketRequests[vb]++
}

func newReplicaReader() *replicaReader {
	status := dcp.Status{Links: []dcp.ReplicationStatus{{Streams: []uint16{7}}}, VBucketRequests: map[uint16]uint64{7: 1}}
	return &replicaReader{client: new(kv.Client), uuid: 1, status: status}
}

// The replica was complete at 10, and then inside a snapshot up to 15. Now it is at 17, inside the
// next one.
func TestEarlierReadingsDetermineCompleteSeqnoOfMidSnapshotReplica(t *testing.T) {
	for name, test := range map[string]struct {
		between  func(r *replicaReader)
		complete uint64
	}{
		"nothing else has happened":       {func(*replicaReader) {}, 15},
		"its producer has died":           {func(r *replicaReader) { r.status.Links = nil }, 15},
		"it was read in between":          {func(r *replicaReader) { r.read(13, 15) }, 15},
		"another copy was deleted":        {func(r *replicaReader) { r.reset(8)(nil) }, 15},
		"another copy is being deleted":   {func(r *replicaReader) { r.reset(8) }, 15},
		"another copy has a new stream":   {func(r *replicaReader) { r.request(8) }, 15},
		"it has a new stream":             {func(r *replicaReader) { r.request(7) }, 10},
		"it gets a new stream meanwhile":  {func(r *replicaReader) { r.meanwhile = func() { r.request(7) } }, 10},
		"a new stream had sent no marker": {func(r *replicaReader) { r.request(7); r.read(13, 15); r.read(13, 15) }, 10},
		"the engine was restarted":        {func(r *replicaReader) { r.client = new(kv.Client) }, 2},
		"it has another history":          {func(r *replicaReader) { r.uuid++ }, 2},
		"it had less in between":          {func(r *replicaReader) { r.read(9, 20) }, 2},
		"it was rolled back":              {func(r *replicaReader) { r.reset(7)(nil) }, 2},
		"it is rolled back meanwhile":     {func(r *replicaReader) { r.meanwhile = func() { r.reset(7)(nil) } }, 2},
		"a rollback is still under way":   {func(r *replicaReader) { r.reset(7); r.read(15, 0) }, 2},
		"it was read during a rollback":   {func(r *replicaReader) { defer r.reset(7)(nil); r.read(15, 0) }, 2},
		"a failed rollback may follow":    {func(r *replicaReader) { r.reset(7)(dcp.ErrDeadline); r.status.Links = nil; r.read(15, 0) }, 2},
		"it streams after a failed one":   {func(r *replicaReader) { r.reset(7)(dcp.ErrDeadline); r.read(15, 0) }, 15},
	} {
		r := newReplicaReader()
		assert.EqualValues(t, 10, r.read(10, 0))
		assert.EqualValues(t, 10, r.read(12, 15), "the snapshot is not whole yet")
		test.between(r)
		assert.Equal(t, test.complete, r.read(17, 20), name)
	}
}

func TestASnapshotEndProvesNothingWhileAStreamRequestIsPending(t *testing.T) {
	r := newReplicaReader()
	clear(r.status.VBucketRequests)
	r.read(10, 0)
	r.read(12, 15)
	assert.EqualValues(t, 10, r.read(17, 20))
}

func TestCompleteSeqnoOfNewCopyIsRememberedUntilReset(t *testing.T) {
	r := newReplicaReader()
	r.finishBuilt(r.begin(r.client, dcp.Status{}), 7, kv.VBucketInfo{UUID: 1, HighSeqno: 11, CompleteSeqno: 10})
	assert.EqualValues(t, 10, r.read(12, 15))
	r.reset(7)(nil)
	assert.EqualValues(t, 2, r.read(12, 15))
}

func TestCommandsThatMayEmptyACopy(t *testing.T) {
	streams, listed := map[uint16]string{7: "n1"}, map[string]bool{}
	for _, c := range []workercmd.Change{
		workercmd.DeleteCopy{VB: 7},
		workercmd.LoadFiles{VB: 7},
		workercmd.OpenStreams{Streams: streams},
		workercmd.ApplyStates{Delete: []uint16{7}},
	} {
		assert.Equal(t, []uint16{7}, resetBy(c), "%#v", c)
		listed[workercmd.SpecOf(c).Name] = true
	}
	for _, c := range []workercmd.Change{
		workercmd.EndStreams{},
		workercmd.ApplyStates{},
		workercmd.OpenStreams{Streams: streams, Resume: true},
		workercmd.Takeover{},
		workercmd.SetState{},
		workercmd.SetStream{},
		workercmd.EnableTraffic{},
		workercmd.Release{},
		workercmd.ReleaseFiles{},
		workercmd.DownloadFiles{},
	} {
		assert.Empty(t, resetBy(c), "a failover needs the last reading after %#v", c)
		listed[workercmd.SpecOf(c).Name] = true
	}
	for _, spec := range workercmd.Specs {
		if _, changes := spec.Command.(workercmd.Change); changes {
			assert.True(t, listed[spec.Name], "decide whether %s may empty a copy", spec.Name)
		}
	}
}
