// Package scrub compares the documents of all copies in the background, one vbucket at a time.
// Copies with equal histories and seqnos can still differ, and nothing else would notice.
//
// A pass over a bucket is spread evenly over the configured interval. Some vbuckets don't wait
// for the pass, because their copies are in doubt: all vbuckets after a maximum TTL was raised, and
// the vbuckets of a node that has returned with its old copies.
//
// The package repairs nothing. Package findings keeps the differences that it finds. The scrubber
// compares a vbucket with a finding again and again, with a growing delay, even if the finding came
// from somewhere else, such as an operator's comparison.
package scrub

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Name is the name of the process.
const Name = "scrubber"

const (
	// minPollInterval and maxPollInterval bound the time between two calls of [process.round].
	minPollInterval, maxPollInterval = 10 * time.Millisecond, 5 * time.Second
	// yieldInterval is how often a running comparison checks whether it has to be aborted, for
	// example because a rebalance has started.
	yieldInterval = 100 * time.Millisecond
	// After a comparison, the scrubber pauses for restFactor times as long as the comparison took.
	// So it spends at most 2 % of the time on comparisons. The pause is shortened if the scrubber
	// would otherwise be too slow to compare a whole bucket within the configured interval.
	restFactor = 49
)

// Scrubber compares copies, and keeps track of its passes.
type Scrubber struct {
	Store       store.Store
	Buckets     *catalog.Buckets
	Findings    *findings.Records
	Members     *catalog.Members
	Maintenance *maintenance.Window
	Health      *health.Monitor
	Guard       *nodes.Guard
	Log         *slog.Logger
	// Interval returns the time for one pass, or 0 if comparisons are off.
	Interval func() time.Duration
	State    func() cluster.State
	// Reports returns the reports of the latest rebalances, newest first.
	Reports  func() []cluster.Report
	Comparer interface {
		VerifyReplicas(ctx context.Context, bucket string, request cluster.VerifyRequest) (*cluster.VerifyReport, error)
		MaxTTLs(ctx context.Context, doc store.BucketDoc) (maxttl.Limits, error)
	}
}

// read returns a bucket's record, which is empty if there is none.
func (s *Scrubber) read(ctx context.Context, bucket string) (progress, error) {
	r, _, err := record.At[progress](s.Store, record.Scrub.Of(bucket)).Read(ctx)
	return r, err
}

// Status returns the results for a bucket, or nil if its copies aren't compared and it has no
// findings.
func (s *Scrubber) Status(ctx context.Context, doc store.BucketDoc) (*cluster.Comparison, error) {
	interval := s.Interval()
	isCompared := interval > 0 && hasReplicas(doc)
	found, err := s.Findings.Of(ctx, doc)
	if err != nil || (!isCompared && len(found.Open()) == 0) {
		return nil, err
	}
	status := &cluster.Comparison{}
	r, err := s.read(ctx, doc.Name)
	if isCompared && r.UUID == doc.UUID && !r.Since.IsZero() {
		status = r.status(time.Now(), interval)
		status.Problem = cmp.Or(s.obstacle(doc), status.Problem)
	}
	status.Differences, status.Unreadable = found.Describe(doc.Map)
	return status, err
}

func hasReplicas(doc store.BucketDoc) bool {
	return slices.ContainsFunc(doc.Map, func(chain vbmap.Chain) bool { return len(chain.Replicas()) > 0 })
}

// obstacle says why a bucket's copies must not be compared now, or returns "".
func (s *Scrubber) obstacle(doc store.BucketDoc) string { return s.obstacleOn(doc.Name, doc.Servers) }

func (s *Scrubber) obstacleOn(bucket string, servers []string) string {
	if state := s.State(); state != cluster.Idle {
		return fmt.Sprintf("the manager is %s", state)
	}
	if s.Maintenance.On() {
		return "a maintenance window is open"
	}
	for _, name := range servers {
		if node := s.Health.Node(name); !mayRead(node.State, node.Problem) {
			return name + " is not healthy"
		}
	}
	if err := s.Guard.Problem(nodes.Change, bucket, ""); err != nil {
		return err.Error()
	}
	return ""
}

// Process returns the process that runs the comparisons.
func (s *Scrubber) Process() actors.Process { return &process{Scrubber: s} }

// process is the scrubber's actor. It does its work in calls of [process.round], which never
// overlap. Only the running call may use the struct's fields.
type process struct {
	actors.Base
	*Scrubber
	rest     restPeriod
	rechecks rechecks
	// isFailing means that the previous round has failed. Further failures aren't logged then, so
	// that a lasting failure is only logged once.
	isFailing bool
	// examined is the ID of the last rebalance for which [process.examineFailedMove] has compared
	// the copies of the vbucket that failed to move. It keeps that comparison from being repeated
	// in every round.
	examined string
}

type (
	roundDue   struct{}
	roundEnded struct{ pause time.Duration }
)

func (p *process) Init(c *actors.Context) error {
	c.SendAfter(minPollInterval, roundDue{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case roundDue:
		c.Go(func(ctx context.Context) any {
			pause, err := p.round(ctx)
			if err != nil && !p.isFailing && ctx.Err() == nil {
				p.Log.Warn("copies_not_compared", "err", err)
			}
			p.isFailing = err != nil
			return roundEnded{pause}
		})
	case roundEnded:
		c.SendAfter(max(m.pause, minPollInterval), roundDue{})
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

// round does the scrubber's periodic work, and returns how long to wait before the next call. In
// each bucket, it compares the copies of the next vbucket, if one is due. It then checks at most
// one vbucket with a known problem again: see [process.recheck].
func (p *process) round(ctx context.Context) (pause time.Duration, err error) {
	if p.Interval() == 0 && p.Findings.IsEmpty() {
		p.rechecks = rechecks{}
		return maxPollInterval, nil
	}
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		return maxPollInterval, err
	}
	pause, err = p.advanceAll(ctx, docs)
	hasRead, failed := p.recheck(ctx, docs)
	if hasRead {
		pause = minPollInterval
	}
	return pause, errors.Join(err, failed)
}

// advanceAll calls [process.examineFailedMove] for each bucket, and continues the regular pass over
// it with [process.advance]. It returns how long to wait before calling it again.
func (p *process) advanceAll(ctx context.Context, docs []store.BucketDoc) (pause time.Duration, err error) {
	interval := p.Interval()
	if interval == 0 {
		return maxPollInterval, nil
	}
	err = p.forgetDeleted(ctx, docs)
	began := time.Now()
	shortest := interval
	hasCompared := false
	for _, doc := range docs {
		p.examineFailedMove(ctx, doc)
		gap := interval / time.Duration(doc.VBuckets)
		shortest = min(shortest, gap)
		compared, failed := p.advance(ctx, doc.Name, gap, p.rest.isOver(began, interval))
		hasCompared = hasCompared || compared
		err = errors.Join(err, catalog.IgnoreNotFound(failed))
	}
	if hasCompared {
		rest := min(restFactor*time.Since(began), shortest/2)
		if err != nil { // the result may not be stored, so the same vbucket would be compared again
			rest = shortest
		}
		p.rest = restPeriod{until: time.Now().Add(rest), interval: interval}
		return min(rest, maxPollInterval), err
	}
	return min(shortest/2, maxPollInterval), err
}

// advance compares the copies of a bucket's next vbucket, if one is due, and stores the progress in
// the bucket's [progress]. The given duration is the time from one vbucket's turn to the next.
//
// The last argument says whether the scrubber's [restPeriod] is over. Until it is, advance only
// updates the record.
func (p *process) advance(ctx context.Context, bucket string, gap time.Duration, isRested bool) (compared bool, err error) {
	f := facts{now: time.Now().UTC(), members: settings.NamesOf(p.Members.All()), idle: p.State() == cluster.Idle}
	if f.doc, err = p.Buckets.Look(ctx, bucket); err != nil {
		return false, err
	}
	if f.limits, err = p.Comparer.MaxTTLs(ctx, f.doc); err != nil {
		return false, err
	}
	if f.found, err = p.Findings.Of(ctx, f.doc); err != nil {
		return false, err
	}
	r, err := p.read(ctx, bucket)
	if err != nil {
		return false, err
	}
	r.observe(f)
	if isRested && hasReplicas(f.doc) && p.obstacle(f.doc) == "" {
		next := deep.Copy(r)
		if vb, due := next.take(f, gap); due {
			var result []cluster.ReplicaDifference
			if result, compared = p.compare(ctx, f.doc, vb); compared {
				next.handleCompared(vb, result)
				r = next
			}
		}
	}
	return compared, p.save(ctx, bucket, r)
}

// save stores a record, unless it is unchanged.
func (p *process) save(ctx context.Context, bucket string, r progress) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	value, err := json.Marshal(r)
	if err != nil {
		return err
	}
	_, _, err = record.At[[]byte](p.Store, record.Scrub.Of(bucket)).Update(ctx, func(stored *[]byte, _ uint64) (record.Outcome, error) {
		if bytes.Equal(value, *stored) {
			return record.Leave, nil
		}
		*stored = value
		return record.Put, nil
	})
	return err
}

// compare compares the copies of a vbucket. It gives up and returns false if comparisons are turned
// off meanwhile, or if [Scrubber.obstacle] reports a reason to stop, such as a rebalance.
func (p *process) compare(ctx context.Context, doc store.BucketDoc, vb uint16) (result []cluster.ReplicaDifference, done bool) {
	return p.compareUnless(ctx, vbucket{doc.Name, vb}, func() bool { return p.obstacle(doc) != "" || p.Interval() == 0 })
}

func (p *process) compareUnless(ctx context.Context, at vbucket, mustYield func() bool) (result []cluster.ReplicaDifference, done bool) {
	ctx, cancel := context.WithCancel(ctx)
	watching := task.Group{Cancel: cancel}
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		for timing.Sleep(ctx, yieldInterval) {
			if mustYield() {
				cancel()
			}
		}
	})
	report, err := p.Comparer.VerifyReplicas(ctx, at.bucket, cluster.VerifyRequest{VBuckets: []uint16{at.vb}, Documents: true})
	if ctx.Err() != nil || mustYield() {
		return nil, false
	}
	if err != nil {
		return []cluster.ReplicaDifference{{Kind: cluster.NotCompared, Text: err.Error()}}, true
	}
	return report.Differences, true
}

// forgetDeleted deletes the records of buckets that are not among docs.
func (p *process) forgetDeleted(ctx context.Context, docs []store.BucketDoc) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
	defer cancel()
	isDeleted := func(bucket string) bool {
		return !slices.ContainsFunc(docs, func(doc store.BucketDoc) bool { return doc.Name == bucket })
	}
	entries, err := p.Store.List(ctx, record.Scrub.Prefix())
	for _, entry := range entries {
		if bucket, _ := record.Scrub.Name(entry.Key); isDeleted(bucket) {
			err = errors.Join(err, p.Store.Delete(ctx, entry.Key, entry.Revision))
		}
	}
	return err
}
