package bucketworker

import (
	"context"
	"encoding/binary"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// seqnoLister sends GET_ALL_VB_SEQNOS, the cheapest question about all copies of a bucket. It is safe for concurrent use.
type seqnoLister struct {
	// negotiated is the client on which collections have been enabled. Without them, an engine only reports the default collection.
	negotiated atomic.Pointer[kv.Client]
}

// list returns the high seqnos of the copies in a state. For a replica, engines report the end of the snapshot that it is receiving.
func (l *seqnoLister) list(ctx context.Context, client *kv.Client, state mcbp.VBucketState) ([]mcbp.VBSeqno, error) {
	if l.negotiated.Load() != client {
		if err := enableCollections(ctx, client); err != nil {
			return nil, err
		}
		l.negotiated.Store(client)
	}
	value, err := request(ctx, client, &mcbp.Packet{Opcode: mcbp.OpGetAllVBSeqnos, Extras: binary.BigEndian.AppendUint32(nil, uint32(state))})
	if err != nil {
		return nil, err
	}
	return mcbp.ParseVBSeqnos(value)
}

// enableCollections also asks for JSON again: a HELLO replaces all features of a connection, and topologies are sent as JSON.
func enableCollections(ctx context.Context, client *kv.Client) error {
	want := mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureXerror, mcbp.FeatureJSON, mcbp.FeatureCollections})
	value, err := request(ctx, client, &mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("shearpin"), Value: want})
	if err != nil {
		return err
	}
	granted, err := mcbp.ParseFeatures(value)
	if err == nil && !slices.Contains(granted, mcbp.FeatureCollections) {
		return &kv.FeatureError{Missing: []mcbp.Feature{mcbp.FeatureCollections}}
	}
	return err
}

func request(ctx context.Context, client *kv.Client, p *mcbp.Packet) (value []byte, err error) {
	answer, err := client.Do(ctx, p)
	if err != nil {
		return nil, err
	}
	if answer.Status() != mcbp.StatusSuccess {
		return nil, answer.Status()
	}
	return answer.Value(), nil
}
