package bucketworker

import (
	"context"
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// seqnoLister sends GET_ALL_VB_SEQNOS, the cheapest query for all copies of a bucket. It is safe
// for concurrent use.
type seqnoLister struct {
	// negotiated is the client on which collections have been enabled. On a connection without
	// collections, an engine only reports the seqnos of the default collection.
	negotiated atomic.Pointer[kv.Client]
}

// seqnos has the high seqnos of a bucket's active copies and replicas on one node, sorted by
// vbucket. For a replica, engines report the end of the snapshot that it is receiving.
type seqnos struct{ active, replica []mcbp.VBSeqno }

// list returns the seqnos of the copies in each of the given states, in one round trip.
func (l *seqnoLister) list(ctx context.Context, client *kv.Client, states ...mcbp.VBucketState) ([][]mcbp.VBSeqno, error) {
	if l.negotiated.Load() != client {
		if err := enableCollections(ctx, client); err != nil {
			return nil, err
		}
		l.negotiated.Store(client)
	}
	requests := make([]mcbp.Packet, len(states))
	for i, state := range states {
		requests[i] = mcbp.Packet{Opcode: mcbp.OpGetAllVBSeqnos, Extras: binary.BigEndian.AppendUint32(nil, uint32(state))}
	}
	answers, err := client.DoAll(ctx, requests)
	if err != nil {
		return nil, err
	}
	lists := make([][]mcbp.VBSeqno, len(answers))
	for i, answer := range answers {
		if answer.Status() != mcbp.StatusSuccess {
			return nil, answer.Status()
		}
		if lists[i], err = mcbp.ParseVBSeqnos(answer.Value()); err != nil {
			return nil, err
		}
	}
	return lists, nil
}

// enableCollections enables collections on client. It also requests JSON again, because a HELLO
// replaces all features of a connection, and topologies are sent as JSON.
func enableCollections(ctx context.Context, client *kv.Client) error {
	want := mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureCollections})
	answer, err := client.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("shearpin"), Value: want})
	if err != nil {
		return err
	}
	if answer.Status() != mcbp.StatusSuccess {
		return answer.Status()
	}
	granted, err := mcbp.ParseFeatures(answer.Value())
	if err == nil && !slices.Contains(granted, mcbp.FeatureCollections) {
		return &kv.FeatureError{Missing: []mcbp.Feature{mcbp.FeatureCollections}}
	}
	return err
}
