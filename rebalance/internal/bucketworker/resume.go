package bucketworker

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// resume opens streams, within the command's ConnectTimeout. Streams that have a connection by then are still waited for: if they were left
// to the background, the next epoch would reset a connection that is only slow.
func (a *worker) resume(ctx context.Context, r workercmd.OpenStreams, streams map[uint16]string) error {
	if r.ConnectTimeout == 0 {
		return a.replications.Resume(ctx, r.Epoch, r.Owner, streams)
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	unconnected := make(chan map[uint16]error, 1)
	defer time.AfterFunc(r.ConnectTimeout, func() {
		if failed := a.unconnected(waiting, streams); len(failed) > 0 {
			unconnected <- failed
			cancel()
		}
	}).Stop()
	err := a.replications.Resume(waiting, r.Epoch, r.Owner, streams)
	if err == nil || waiting.Err() == nil || ctx.Err() != nil {
		return err
	}

	// The results of the other streams were lost with the call, and the janitor needs to know which of them would roll back.
	failed, others := <-unconnected, maps.Clone(streams)
	maps.DeleteFunc(others, func(vb uint16, _ string) bool { return failed[vb] != nil })
	var more *dcp.ApplyError
	if err := a.replications.Resume(ctx, r.Epoch, r.Owner, others); errors.As(err, &more) {
		maps.Copy(failed, more.ByVB)
	} else if err != nil {
		return err
	}
	return &dcp.ApplyError{ByVB: failed}
}

// unconnected returns an error for each stream from a producer to which no connection is up.
func (a *worker) unconnected(ctx context.Context, streams map[uint16]string) map[uint16]error {
	status, err := a.replications.Status(ctx)
	if err != nil {
		return nil // the call to Resume fails for the same reason
	}
	failed := map[uint16]error{}
	for _, link := range status.Links {
		if slices.ContainsFunc(status.Links, func(l dcp.ReplicationStatus) bool { return l.Producer == link.Producer && l.State == "up" }) {
			continue
		}
		for vb, producer := range streams {
			if producer == link.Producer {
				failed[vb] = &dcp.ReplicationError{
					Producer: producer, Consumer: a.node, Conn: link.Conn, Err: &dcp.NotConnectedError{Err: cmp.Or(link.LastError, dcp.ErrDeadline)},
				}
			}
		}
	}
	return failed
}
