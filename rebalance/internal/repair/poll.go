package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// poll holds the nodes' reports on a bucket's copies at one time.
type poll struct {
	*run
	// asked is when the query was sent.
	asked time.Time
	// answers has an entry for each node that has answered.
	answers map[string]workercmd.Copies
	// histories has the failover logs that have been read since the poll. A log that couldn't be
	// read has an empty entry, so that it isn't requested again.
	histories map[insync.Key][]kv.FailoverEntry
	// silent has the nodes that answered the poll, but then restarted or failed a follow-up
	// request. What they reported about their actives may be outdated, so decisions treat them as
	// if they had never answered. They are not queried again.
	silent engineconn.Failed
	// cloned supports copy-on-write for the field answers. Each answer's Copies map is shared with
	// the [insync.Tracker] at first, and must be cloned before it is modified. These are the nodes
	// for which that has been done.
	cloned []string
	// lowerTTLs lists, by node, the vbuckets whose copies have missed an increase of a collection's
	// maximum TTL. [poll.readTTLs] sets it, and only checks the copies that are about to resume a
	// stream.
	lowerTTLs map[string][]uint16
	// wrongClocks lists the nodes whose clocks are wrong. [poll.readClocks] sets it.
	wrongClocks []string
}

// query asks nodes for their copies.
func (r *run) query(ctx context.Context, nodes []string) (map[string]workercmd.Copies, engineconn.Failed) {
	return engineconn.Each(nodes, func(node string) (workercmd.Copies, error) {
		value, err := r.Workers.Ask(ctx, r.Limits.Query, r.bucket, node, workercmd.Query{})
		answer, ok := value.(workercmd.Copies)
		if err == nil && !ok {
			err = fmt.Errorf("the reply to the query has the unexpected type %T", value)
		}
		return answer, err
	})
}

// queryWithin returns the answers that arrive within a timeout.
func (r *run) queryWithin(ctx context.Context, timeout time.Duration, nodes []string) map[string]workercmd.Copies {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers, _ := r.query(ctx, nodes)
	return answers
}

// poll queries the given nodes, and records a problem in the run's result for those that don't
// answer.
func (r *run) poll(ctx context.Context, nodes []string) *poll {
	asked := r.now()
	answers, failed := r.query(ctx, nodes)
	r.note("query", failed)
	r.note("query", r.recheck(ctx, answers))
	r.check(diverged.CountAsDead(ctx, r.Saver, r.doc, answers))
	return r.pollOf(asked, answers)
}

func (r *run) pollOf(asked time.Time, answers map[string]workercmd.Copies) *poll {
	return &poll{run: r, asked: asked, answers: answers, histories: map[insync.Key][]kv.FailoverEntry{}, silent: engineconn.Failed{}}
}

func (p *poll) hasAnswered(node string) bool { _, ok := p.answers[node]; return ok }

// tokenFor returns the token for a command that is based on a node's answer to the poll. The token
// includes the ID that the bucket got when the node's engine loaded it. So the command fails if the
// engine has restarted since it answered.
func (p *poll) tokenFor(node string) workercmd.Token {
	token := p.token
	token.Load = p.answers[node].Load
	return token
}

// caseOf collects what the poll and the tracker say about one vbucket.
func (p *poll) caseOf(vb uint16) Case {
	c := Case{VB: vb, Chain: p.doc.Map[vb], Servers: p.doc.Servers, Unfenced: p.unfenced[vb], Copies: make(map[string]Copy, len(p.answers))}
	c.Finding, c.WrongClocks = p.found[vb], p.wrongClocks
	if p.known != nil {
		c.Gaps, c.Unsaved = p.known.Gaps(vb, c.Chain), p.unsaved
		c.Refusing = p.known.Refusing(c.Chain)
	}
	if p.doc.Target != nil {
		c.FastForward = p.doc.Target[vb]
	}
	for node, answer := range p.answers {
		if p.silent[node] != nil {
			continue
		}
		key, vbCopy := insync.Key{VB: vb, Node: node}, answer.Copies[vb]
		own := Copy{
			State: vbCopy.State, Topology: vbCopy.Topology, HighSeqno: vbCopy.HighSeqno,
			HighPrepared: vbCopy.LastDurable(), Visible: vbCopy.Visible, UUID: vbCopy.UUID,
			Unfinished: vbCopy.Complete < vbCopy.HighSeqno, Complete: vbCopy.Complete, FailoverLog: p.histories[key],
			Serves: answer.Admits && vbCopy.State == mcbp.VBucketActive, Producer: p.producerOf(vb, node),
		}
		if !own.isReplicatedOnly() {
			own.Unpersisted = vbCopy.HighSeqno - min(vbCopy.HighSeqno, vbCopy.Persisted)
		}
		if p.known != nil {
			own.Loaded, own.Unadmitted = p.known.Unadmitted(key)
			own.Intact = node == c.Chain.Active() && p.known.IsIntact(key, answer)
		}
		if p.known != nil && isOld(node, c.Chain, c.Gaps) {
			own.ResumesFrom = p.known.ResumesFrom(key, c.Chain)
			own.HasLowerTTL = slices.Contains(p.lowerTTLs[node], vb)
			own.MarkedStale = own.HighSeqno > 0 && !c.Chain.Contains(node) && p.isMarkedStale(p.bucket, node)
		}
		if own.Unadmitted && p.known.Lacks(vb, c.Chain, lists.Exclude(c.Chain, node)) == nil {
			c.Replaceable = append(c.Replaceable, node)
		}
		c.Copies[node] = own
	}
	if len(c.Copies) < len(c.Servers) && p.canReplaceActive(c) {
		c.Unneeded = lists.Exclude(c.Servers, c.Chain...)
	}
	return c
}

// canReplaceActive reports whether an active that may have lost changes in a restart can be
// replaced without hearing from the servers outside its chain. That is so if the replicas are known
// to be the best copies left.
func (p *poll) canReplaceActive(c Case) bool {
	// Return false if the vbucket was moving, because the move may have made a server outside the
	// chain active.
	return c.Gaps[c.Chain.Active()].Forgot && c.FastForward == nil && p.known.ReplicasSuffice(c.VB, c.Chain)
}

// isUnanswered reports whether a request failed because the node did not answer. A
// refusal is an answer.
func isUnanswered(err error) bool {
	var status mcbp.Status
	var connecting *kv.ConnectError
	return err != nil && (!errors.As(err, &status) || errors.As(err, &connecting))
}

// Readmit finds the reusable old copies on the joining nodes, and returns the changes that add
// those nodes to the vbuckets' chains. The workers of the joining nodes must be running.
//
// It reports the changes to the bucket's [insync.Tracker], but the caller must store them in the
// map.
func (r *Repairer) Readmit(ctx context.Context, doc store.BucketDoc, joining []string) ([]store.ChainChange, error) {
	run := r.begin(doc.Name)
	run.doc = doc
	p := run.poll(ctx, joining)
	if problems := run.result.Problems; len(problems) > 0 {
		return nil, problems[0]
	}
	if !slices.ContainsFunc(joining, func(node string) bool { return len(p.answers[node].Copies) > 0 }) {
		return nil, nil
	}
	// Ignore servers that don't answer. Their actives can't be compared with the joining nodes'
	// copies, so those copies simply aren't reused.
	servers, _ := run.query(ctx, doc.Servers)
	maps.Copy(p.answers, servers)
	if err := r.peek(ctx, doc, func(t *insync.Tracker) { run.known = t.Clone() }); err != nil {
		return nil, err
	}
	if err := run.readFindings(ctx); err != nil {
		return nil, err
	}
	p.readTTLs(ctx, joining)
	updated := make([]vbmap.Chain, len(doc.Map))
	p.decideEach(ctx, func(vb uint16) (hold *Hold) {
		updated[vb], hold = Readmit(ReadmitCase{Chain: doc.Map[vb], Joining: joining, Copies: p.caseOf(vb).Copies, Finding: p.found[vb]})
		return hold
	})
	var changes []store.ChainChange
	for vb, chain := range doc.Map {
		if !updated[vb].Equal(chain) {
			changes = append(changes, store.ChainChange{VB: vb, Old: chain, New: updated[vb]})
		}
	}
	for _, node := range joining {
		if err := p.silent[node]; err != nil {
			return nil, engineconn.NodesError("query", engineconn.Failed{node: err})
		}
	}
	return changes, r.track(ctx, doc, func(t *insync.Tracker) {
		for _, c := range changes {
			t.Rechained(uint16(c.VB), c.Old, c.New)
		}
	})
}

// Differences compares the copies and streams that the nodes have reported with the given map, and
// returns one line of text for each difference.
//
// A copy that isn't in its vbucket's chain is normally ignored, because the next repair deletes it.
// But on the nodes that are leaving, which should be empty, every copy counts as a difference.
func Differences(wanted vbmap.Map, answers map[string]workercmd.Copies, leaving []string) []string {
	var problems []string
	for vb, chain := range wanted {
		for i, node := range chain {
			if node == vbmap.Undefined {
				continue
			}
			state := mcbp.VBucketReplica
			if i == 0 {
				state = mcbp.VBucketActive
			}
			if vBucketState := answers[node].Copies[uint16(vb)].State; vBucketState != state {
				problems = append(problems, fmt.Sprintf("vb %d on %s is %v, not %v", vb, node, vBucketState, state))
			}
			switch from := answers[node].Streams[uint16(vb)]; {
			case i == 0, from == chain.Active():
			case from == "":
				problems = append(problems, fmt.Sprintf("vb %d on %s has no stream from %s", vb, node, chain.Active()))
			default:
				problems = append(problems, fmt.Sprintf("vb %d on %s streams from %q, not %q", vb, node, from, chain.Active()))
			}
		}
	}
	for _, node := range leaving {
		for vb := range answers[node].Copies {
			problems = append(problems, fmt.Sprintf("vb %d is still on %s", vb, node))
		}
	}
	slices.Sort(problems)
	return problems
}
