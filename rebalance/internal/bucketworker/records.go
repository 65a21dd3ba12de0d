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
	// Flights has the flight recorder of each of Status.Links. They are empty unless they were
	// asked for.
	Flights [][]dcp.FlightEvent
	Err     error
}

// Records returns a record for each bucket on each of its nodes, sorted. The replications are
// queried in parallel, so any that hang delay the result by at most one query timeout, if a timeout
// is set.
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

// Orphaned returns, by bucket, the vbuckets whose stream is missing and won't be reopened
// automatically, because that is up to the owner that controls the stream: see
// [dcp.Status].Orphaned. Workers that do not answer before ctx ends are left out.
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
		// A replication that is down has no recorder; its last error includes the recorded events.
		r.Flights[i], _ = handle.Flight(ctx, link.Producer, link.Conn)
	}
}
