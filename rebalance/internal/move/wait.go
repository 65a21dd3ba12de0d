package move

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// waits is the state of a move's current step: which nodes the step is waiting for, and how far
// each has got.
type waits struct {
	step cluster.Step
	// open are the requests without an answer, by ID.
	open      map[int]request
	backfills []*backfill
	// A probe asks a node for its seqnos, to see whether it makes progress. The field probes maps
	// the ID of each unanswered probe to its node. The field seqnos has each node's last answer.
	probes map[int]string
	seqnos map[string]stall.Watch[workercmd.Seqnos]
	// These two fields record the situation when the step first stalled, to tell whether it is
	// merely queued behind other vbuckets: see queue.go. The first holds all copies on the old
	// active's node, and is nil before a stall. The second holds each consumer's backlog.
	produced map[uint16]workercmd.Copy
	queues   map[string]*queue
	// refusals are keyed by consumer.
	refusals map[string]refusal
	disk     diskWait
	// queued is true while the move pauses between two steps, until [Machine.Proceed] is called.
	queued bool
}

// request is a command to a node that the move has sent with an [Ask]. A nil command stands for a
// [Commit].
type request struct {
	node    string
	command workercmd.Command
}

func (r request) String() string {
	if r.command == nil {
		return "the store: commit of the chain"
	}
	return r.node + ": " + r.command.String()
}

func newWaits(s cluster.Step) waits {
	return waits{
		step: s, open: map[int]request{}, probes: map[int]string{},
		seqnos: map[string]stall.Watch[workercmd.Seqnos]{}, refusals: map[string]refusal{},
	}
}

func (w *waits) isDone() bool {
	return len(w.open) == 0 && !slices.ContainsFunc(w.backfills, func(b *backfill) bool { return !b.done })
}

// requests returns the unanswered requests, in the order in which they were sent.
func (w *waits) requests() (open []request) {
	for _, id := range slices.Sorted(maps.Keys(w.open)) {
		open = append(open, w.open[id])
	}
	return open
}

// nodes returns the nodes that have not completed the move's current step.
func (w *waits) nodes() (nodes []string) {
	for _, b := range w.backfills {
		if !b.done {
			nodes = append(nodes, b.consumer)
		}
	}
	if len(w.backfills) == 0 {
		for _, r := range w.requests() {
			nodes = append(nodes, r.node)
		}
	}
	return nodes
}

func (w *waits) String() string {
	if w.queued {
		return "its turn: other vbuckets are switching"
	}
	var texts []string
	for _, b := range w.backfills {
		if !b.done {
			texts = append(texts, b.String())
		}
	}
	if len(w.backfills) == 0 {
		for _, r := range w.requests() {
			text := r.String()
			if refused, ok := w.refusals[r.node]; ok {
				text += " (" + refused.producer + " refuses for now, probably for lack of memory)"
			}
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, ", ")
}

// probePause is the time between two probes.
const probePause = 5 * time.Second

// usesProbes reports whether the current step's progress is measured by polling the nodes' seqnos.
func (w *waits) usesProbes() bool {
	switch w.step {
	case cluster.StepBackfill, cluster.StepPersist, cluster.StepBarrier, cluster.StepTakeover:
		return true
	}
	return false
}

// hasAdvanced records the seqnos that a node has just reported, and reports whether they show
// progress in the current step.
func (w *waits) hasAdvanced(node string, now workercmd.Seqnos) bool {
	now.Durable = workercmd.DurablePosition{} // clients' writes change it, which is no progress of the move
	switch w.step {
	case cluster.StepPersist, cluster.StepBarrier:
		now.High = 0 // a disk that persists nothing makes no progress, however much is written
	case cluster.StepBackfill:
		now.Persisted = 0 // this step only waits for data to be received
	}
	watch := w.seqnos[node]
	advanced := watch.Advanced(now)
	w.seqnos[node] = watch
	return advanced
}

func (w *waits) backfill(consumer string) *backfill {
	return w.backfills[slices.IndexFunc(w.backfills, func(b *backfill) bool { return b.consumer == consumer })]
}

func (w *waits) missing() map[string]uint64 {
	missing := map[string]uint64{}
	for _, b := range w.backfills {
		if b.hasCount() {
			missing[b.consumer] = b.last.Items
		}
	}
	return missing
}

// backfill is a producer's report on the backfill of one copy.
type backfill struct {
	producer, consumer string

	done  bool
	asked bool
	last  workercmd.Backfill
	// pause is the time until the next query.
	pause time.Duration
	// unknown is how long the producer has been reporting that the stream doesn't exist.
	unknown time.Duration
}

// The interval between two queries starts at firstPoll, because most vbuckets are small, and
// doubles up to lastPoll.
const (
	firstPoll = 5 * time.Millisecond
	lastPoll  = 100 * time.Millisecond
)

func (b *backfill) next() time.Duration {
	b.pause = min(max(2*b.pause, firstPoll), lastPoll)
	return b.pause
}

// hasCount reports whether the producer's last reply has a valid count of the remaining items.
func (b *backfill) hasCount() bool {
	return b.last.Status == "backfilling" || b.last.Status == "in-memory"
}

// observe handles an answer of the producer, and reports whether it differs from the previous one.
// The answer's number of remaining items is only meaningful if its status is "backfilling" or
// "in-memory". While the producer is still counting the items, it reports 0, which must not be
// mistaken for the end of the backfill.
func (b *backfill) observe(answer workercmd.Backfill, l Limits) (progressed bool, failure *Failure) {
	progressed = !b.asked || answer != b.last
	b.asked, b.last = true, answer
	switch answer.Status {
	case "backfilling", "in-memory":
		b.done = answer.Items < l.CaughtUp
		b.unknown = 0
	case "calculating-item-count":
		b.unknown = 0
	case "does_not_exist", "connection_does_not_exist", "stream_does_not_exist":
		b.unknown += b.pause
		if b.unknown >= l.Missing {
			return false, &Failure{Why: NoBackfill, Node: b.consumer, Detail: answer.Status, After: b.unknown}
		}
	default:
		return false, &Failure{Why: NoBackfill, Node: b.consumer, Detail: answer.Status}
	}
	return progressed, nil
}

func (b *backfill) String() string {
	return fmt.Sprintf("%s: backfill from %s (status %q, %d items left)", b.consumer, b.producer, b.last.Status, b.last.Items)
}
