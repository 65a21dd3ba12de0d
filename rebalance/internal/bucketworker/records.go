package bucketworker

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
)

// Record is the status of the replications of a bucket into a node.
type Record struct {
	Bucket, Node string
	Status       dcp.Status
	// Flights has the latest control frames and state changes of each connection in Status.Links,
	// in the same order. It is only filled in if the caller of [Pool.Records] asks for it.
	Flights [][]dcp.FlightEvent
	Err     error
}

// Records returns the status of the replications into each node, sorted by bucket and node. All
// replications are queried in parallel, under one query timeout (if one is configured). So several
// that hang delay the result no more than one does.
func (p *Pool) Records(ctx context.Context, flights bool) []Record {
	var records []Record
	var handles []Replications
	p.each(func(at bucketOnNode, handle Replications) {
		records, handles = append(records, Record{Bucket: at.bucket, Node: at.node}), append(handles, handle)
	})
	if limit := p.Limits.Query; limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("no answer within %v", limit))
		defer cancel()
	}
	var all task.Group
	for i, handle := range handles {
		all.Go(func() { records[i].read(ctx, handle, flights) })
	}
	all.Wait()
	slices.SortFunc(records, func(a, b Record) int { return cmp.Or(cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Node, b.Node)) })
	return records
}

// Orphaned returns, by bucket, the vbuckets whose streams have ended and won't be reopened
// automatically. An operation such as a move has taken control of each of these streams, and has to
// reopen it itself: see [dcp.Status].Orphaned. Workers that don't answer before ctx ends are left
// out.
func (p *Pool) Orphaned(ctx context.Context) map[string][]uint16 {
	orphaned := map[string][]uint16{}
	for _, record := range p.Records(ctx, false) {
		if vbs := record.Status.Orphaned; len(vbs) > 0 {
			orphaned[record.Bucket] = vbs
		}
	}
	return orphaned
}

func (r *Record) read(ctx context.Context, handle Replications, flights bool) {
	r.Status, r.Err = handle.Status(ctx)
	r.Flights = make([][]dcp.FlightEvent, len(r.Status.Links))
	if !flights {
		return
	}
	for i, link := range r.Status.Links {
		// Fetch the link's recent events. This fails if the replication is down. After a crash, the
		// link's LastError has those events instead.
		r.Flights[i], _ = handle.Flight(ctx, link.Producer, link.Conn)
	}
}
