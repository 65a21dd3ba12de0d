package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Failover logs are only read when a decision needs them. After a crash they are needed for every
// vbucket of the node, while clients are waiting, so they are read in batches.

// decideEach calls the given function for each vbucket. If the function returns a [Hold] that asks
// for failover logs, decideEach reads the logs and calls it again, until no more logs are needed.
func (p *poll) decideEach(ctx context.Context, decide func(vb uint16) *Hold) {
	all := make([]uint16, len(p.doc.Map))
	for vb := range all {
		all[vb] = uint16(vb)
	}
	for undecided := all; len(undecided) > 0; {
		needed, silent := map[string][]uint16{}, len(p.silent)
		undecided = slices.DeleteFunc(slices.Clone(undecided), func(vb uint16) bool {
			unread := p.unreadLogs(vb, decide(vb))
			for _, node := range unread {
				needed[node] = append(needed[node], vb)
			}
			return len(unread) == 0
		})
		p.addHistories(ctx, needed)
		if len(p.silent) > silent {
			// A node has stopped answering, so its report of its copies is no longer trusted. Any
			// of the decisions so far may have relied on that report, so make them all again.
			undecided = all
		}
	}
}

// unreadLogs returns the nodes whose failover logs for vb are needed by hold, and haven't been
// requested yet.
func (p *poll) unreadLogs(vb uint16, hold *Hold) []string {
	if !hold.NeedsHistory() {
		return nil
	}
	return lists.Keep(hold.Nodes, func(node string) bool { _, known := p.histories[insync.Key{VB: vb, Node: node}]; return !known })
}

// addHistories reads failover logs, and adds them to the poll. The argument needed lists the
// vbuckets to read on each node. A log that can't be read is recorded as empty.
func (p *poll) addHistories(ctx context.Context, needed map[string][]uint16) {
	read, silent := engineconn.Each(slices.Sorted(maps.Keys(needed)), func(node string) ([]workercmd.History, error) {
		return p.readHistories(ctx, node, needed[node])
	})
	maps.Copy(p.silent, silent)
	for node, vbs := range needed {
		for i, vb := range vbs {
			key := insync.Key{VB: vb, Node: node}
			p.histories[key] = []kv.FailoverEntry{}
			if silent[node] == nil && read[node][i].Entries != nil {
				p.addHistory(key, read[node][i])
			}
		}
	}
}

// addHistory adds a copy's failover log to the poll. For an active, it also replaces the polled
// seqnos with the newer ones that came with the log. Otherwise client writes during the poll could
// make the replicas seem to be ahead of the active.
//
// If the engine turns out to have restarted since the poll, addHistory adds nothing, and the node
// is treated as if it had never answered.
func (p *poll) addHistory(key insync.Key, history workercmd.History) {
	own := p.answers[key.Node]
	vbCopy := own.Copies[key.VB]
	// Check whether the engine has restarted since the poll. Load is an ID that changes each time
	// the engine loads the bucket. It may be missing, so a new entry in an active's failover log
	// also counts as a restart.
	newBranch := vbCopy.State == mcbp.VBucketActive && len(history.Entries) > 0 && history.Entries[0].UUID != vbCopy.UUID
	if history.Load != own.Load || newBranch {
		p.silent[key.Node] = engineconn.ErrRestarted
		return
	}
	if vbCopy.State == mcbp.VBucketActive && history.High > vbCopy.HighSeqno {
		vbCopy.HighSeqno = history.High
		vbCopy.Complete = history.High
		vbCopy.HighPrepared = max(vbCopy.HighPrepared, history.HighPrepared)
		if !slices.Contains(p.cloned, key.Node) {
			own.Copies = maps.Clone(own.Copies)
			p.answers[key.Node], p.cloned = own, append(p.cloned, key.Node)
		}
		own.Copies[key.VB] = vbCopy
	}
	p.histories[key] = p.promotions.Corrected(p.bucket, key.VB, history.Entries)
}

// parallelHistories is how many failover logs a node is asked for at once.
const parallelHistories = 256

// readHistories returns one history for each of vbs. A history has no entries if the node has
// refused the request. If the node stops answering, an error is returned and the remaining
// histories are empty. The first history is read on its own, so that a hung node isn't sent
// hundreds of requests.
func (r *run) readHistories(ctx context.Context, node string, vbs []uint16) ([]workercmd.History, error) {
	histories := make([]workercmd.History, len(vbs))
	group, answering := task.WithContext(context.WithoutCancel(ctx))
	group.SetLimit(parallelHistories)
	read := func(i int) error {
		if err := context.Cause(answering); err != nil {
			return err
		}
		history, err := ask[workercmd.History](ctx, r, node, workercmd.ReadHistory{VB: vbs[i]})
		if isUnanswered(err) {
			return err
		}
		if err == nil {
			histories[i] = history
		}
		return nil
	}
	for i := range vbs {
		if i > 0 {
			group.Go(func() error { return read(i) })
		} else if err := read(i); err != nil {
			return histories, err
		}
	}
	return histories, group.Wait()
}
