package bucketworker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// read executes a command that changes nothing.
func (w *worker) read(ctx context.Context, r workercmd.Command) (any, error) {
	if timeout := w.Limit(r); timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	switch r := r.(type) {
	case workercmd.ReadSeqno:
		node, err := w.moveConnector(ctx)
		if err != nil {
			return workercmd.Seqnos{}, err
		}
		info, err := node.VBucketSeqno(ctx, r.VB)
		durable := workercmd.DurablePosition{UUID: info.UUID, Prepared: info.HighPrepared, Completed: info.HighCompleted}
		return workercmd.Seqnos{High: info.High, Persisted: info.Persisted, Durable: durable}, err
	case workercmd.ReadBackfill:
		connection := dcp.ConnectionName(w.node, r.Consumer, w.bucket, int(r.VB)%w.Connections)
		estimate, err := w.nodes.main.TakeoverEstimate(ctx, r.VB, connection)
		return workercmd.Backfill{Status: estimate.Status, Items: estimate.Items}, err
	case workercmd.AwaitPersisted:
		// This wait needs no deadline. The engine has its own timeout, and the move that asked
		// notices if there is no progress. The wait also ends when the connection closes or the
		// worker stops.
		err := w.nodes.persistence.wait(ctx, r.VB, r.Seqno)
		if errors.Is(err, mcbp.StatusTemporaryFailure) {
			return workercmd.Persisted{Again: true}, nil
		} else if err == nil {
			if err := w.noteBuilt(ctx, r.VB, r.Seqno); err != nil { // the next poll reads the copy too
				w.log.Debug("new_copy_not_read", "vb", r.VB, "err", err)
			}
		}
		return workercmd.Persisted{}, err
	case workercmd.ReadDownload:
		return w.readDownload(ctx, r.VB)
	case workercmd.ReadDigest:
		return w.readDigest(ctx, r)
	case workercmd.ReadHistory:
		return w.readHistory(ctx, r)
	case workercmd.ReadReplication:
		status, err := w.replications.Status(ctx)
		return replicationOf(status, r.VB, int(r.VB)%w.Connections), err
	case workercmd.Query:
		return w.query(ctx, r.Items)
	case workercmd.EndReplications:
		return nil, w.replications.Shut(ctx)
	case workercmd.Expel:
		return w.expel(ctx, r)
	}
	return nil, fmt.Errorf("%w: %T", errUnknownCommand, r)
}

// expel closes this node's DCP streams to the nodes in r.Consumers, and returns the vbuckets that
// are in the dead state here. It reads the states last, when no takeover on those streams can
// change them any more.
func (w *worker) expel(ctx context.Context, r workercmd.Expel) (any, error) {
	if err := w.replications.Expel(ctx, r.Consumers); err != nil {
		return workercmd.Expelled{}, err
	}
	copies, err := w.nodes.main.VBucketStates(ctx)
	answer := workercmd.Expelled{}
	for _, vb := range slices.Sorted(maps.Keys(copies)) {
		if copies[vb].State == mcbp.VBucketDead {
			answer.Dead = append(answer.Dead, vb)
		}
	}
	return answer, err
}

// readHistory returns a copy's failover log and seqnos, in reply to a [workercmd.ReadHistory]. The
// two take separate requests. The log is read first, so the seqnos are always at least as recent as
// the log.
func (w *worker) readHistory(ctx context.Context, r workercmd.ReadHistory) (any, error) {
	node, incarnation, err := w.nodes.main.Pin(ctx)
	if err != nil {
		return workercmd.History{}, err
	}
	entries, err := node.FailoverLog(ctx, r.VB)
	if err != nil {
		return workercmd.History{}, err
	}
	now, err := node.VBucketSeqno(ctx, r.VB)
	if errors.Is(err, mcbp.StatusNotMyVBucket) { // engines return this for a dead copy
		err = nil
	}
	return workercmd.History{Entries: entries, High: now.High, HighPrepared: now.HighPrepared, Load: incarnation}, err
}

func (w *worker) readDigest(ctx context.Context, r workercmd.ReadDigest) (any, error) {
	if r.Data {
		answer, err := digestOfCopy(ctx, w.nodes.main, r.VB)
		if !engineconn.NotOffered(err) && !errors.Is(err, errNoDigest) {
			return answer, err
		}
	}
	info, err := w.nodes.main.VBucketSeqno(ctx, r.VB)
	return workercmd.Digest{High: info.High, UUID: info.UUID, Inside: info.SnapshotEnd > info.High}, err
}

var errNoDigest = errors.New("no digest")

// digestOfCopy reads the digest of vb from the node's vbucket-digest statistics.
func digestOfCopy(ctx context.Context, node engineconn.KV, vb uint16) (workercmd.Digest, error) {
	stats, prefix := map[string]string{}, stat.OfVBucket(vb, "")
	err := node.Stats(ctx, fmt.Sprintf("vbucket-digest %d", vb), func(key, value string) { stats[strings.TrimPrefix(key, prefix)] = value })
	if err != nil {
		return workercmd.Digest{}, err
	}
	high, noHigh := strconv.ParseUint(stats["high_seqno"], 10, 64)
	uuid, noUUID := strconv.ParseUint(stats["uuid"], 10, 64)
	end, noEnd := strconv.ParseUint(cmp.Or(stats["snap_end"], "0"), 10, 64) // older nodes don't have it
	if unreadable := errors.Join(noHigh, noUUID, noEnd); unreadable != nil || stats["digest"] == "" {
		return workercmd.Digest{}, errors.Join(errNoDigest, unreadable)
	}
	return workercmd.Digest{High: high, UUID: uuid, Digest: stats["digest"], Inside: end > high}, nil
}

// replicationOf reports which producer is streaming a vbucket to this node or, if none is, what is
// wrong. There can be several connections to a producer, and the last argument says which of them
// the vbucket is assigned to.
func replicationOf(status dcp.Status, vb uint16, conn int) workercmd.Replication {
	r := workercmd.Replication{Wanted: status.Desired[vb]}
	for _, link := range status.Links {
		if slices.Contains(link.Streams, vb) {
			r.Producer = link.Producer
			return r
		}
	}
	if seqno, held := status.Held[vb]; held {
		r.Problem = fmt.Sprintf("it would be rolled back to seqno %d", seqno)
	}
	r.RetryAt = status.KeptApart[vb]
	for _, link := range status.Links {
		if r.Problem != "" || r.Wanted == "" || link.Producer != r.Wanted || link.Conn != conn {
			continue
		}
		if link.LastError != nil {
			r.Problem = link.LastError.Error()
		} else if link.State != "up" {
			r.Problem = "the replication is " + link.State
		}
		if r.RetryAt.IsZero() {
			r.RetryAt = link.RetryAt
		}
	}
	return r
}
