package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

const (
	// shareInterval is the time between two checks whether an agent lacks a record.
	shareInterval = time.Second
	// requestTimeout limits a request to an agent, and storeTimeout one round of work on the store.
	requestTimeout = 3 * time.Second
	storeTimeout   = 10 * time.Second
)

// Agent is the state of the connection to a member's agent.
type Agent struct {
	// Instance identifies the agent's process. It is empty if the agent has never answered.
	Instance  string
	Connected bool
}

// Options configure a [Service].
type Options struct {
	Store   store.Store
	Buckets *store.Buckets
	// Cluster returns the cluster's UUID.
	Cluster func() string
	// Agents returns the members' agents, by node. Call sends one of them a request.
	Agents func() map[string]Agent
	Call   func(ctx context.Context, node, request string, args, answer any) error
	// Complete is called before records get new versions, to fill in what their writers leave out.
	Complete func(context.Context) error
	// Replaced is called after records in the store have been replaced with newer ones from an
	// agent. Neither it nor Complete may call the service.
	Replaced func(ctx context.Context, keys []string) error
	Log      *slog.Logger
}

// Service is the manager's side of the mirror. It does nothing in a cluster without agents, and
// neither does a nil *Service. Its methods may be called from any goroutine.
type Service struct {
	Options

	// working is held for all work on the store, and guards the next three fields.
	working *semaphore.Weighted
	ledger  ledger
	// isStamping is set once this manager gives versions to changed records. Until then, a change
	// without a version loses against an agent's newer record. It may be a change that a backup
	// caught before it got its version, or a correction that the manager makes to a restored store.
	isStamping bool
	// unannounced lists the keys that have yet to be passed to [Options].Replaced.
	unannounced []string

	mu      sync.Mutex
	holders map[string]*holder
}

// holder is what is known about the copy of one node's agent.
type holder struct {
	instance string
	// remembers means that the agent has had a copy each time that this manager has asked it.
	remembers bool
	// has maps each key to the ID of the agent's version.
	has map[string]string
	// disputed has those of the agent's versions that can't be ordered against the store's.
	disputed map[string]Version
	// isFailing means that the last update has failed, and that this has been logged.
	isFailing bool
}

// New returns a service. Start [Service.Run] to keep the agents' copies up to date.
func New(o Options) *Service {
	return &Service{Options: o, working: semaphore.NewWeighted(1), ledger: ledger{store: o.Store}, holders: map[string]*holder{}}
}

// work calls f with exclusive access to the ledger.
func (s *Service) work(ctx context.Context, f func(context.Context) error) error {
	if err := s.working.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.working.Release(1)
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	if err := s.ledger.load(ctx); err != nil {
		return err
	}
	return f(ctx)
}

func (s *Service) call(ctx context.Context, node, request string, args, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.Call(ctx, node, request, args, answer)
}

// Recall replaces the store's records with the newer ones that a node's agent has. It only asks
// each agent process once, and does nothing for a node without an agent.
func (s *Service) Recall(ctx context.Context, node string) error {
	if s == nil {
		return nil
	}
	agent, hasAgent := s.Agents()[node]
	if !hasAgent || s.isRecalled(node, agent) {
		return nil
	}
	var theirs Copy
	if err := s.call(ctx, node, wire.RecallRequest, nil, &theirs); err != nil {
		return err
	}
	found := &holder{instance: agent.Instance, has: map[string]string{}, disputed: map[string]Version{}}
	if found.instance == "" { // the request has waited for the first connection
		found.instance = s.Agents()[node].Instance
	}
	return s.work(ctx, func(ctx context.Context) error {
		if s.isRecalled(node, Agent{Instance: found.instance}) {
			return nil // by a concurrent call
		}
		if err := s.merge(ctx, node, theirs, found); err != nil {
			return fmt.Errorf("taking the records that the agent of %s keeps: %w", node, err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if before := s.holders[node]; before != nil {
			found.remembers = found.remembers && before.remembers
		}
		s.holders[node] = found
		return nil
	})
}

func (s *Service) isRecalled(node string, agent Agent) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holders[node] != nil && s.holders[node].instance == agent.Instance
}

// merge compares an agent's copy with the store, and fills in found.
func (s *Service) merge(ctx context.Context, node string, theirs Copy, found *holder) error {
	if theirs.Origin == "" {
		return nil
	}
	if err := s.ledger.adoptOrigin(ctx, theirs.Origin); err != nil {
		return err
	}
	if theirs.Origin != s.ledger.origin {
		s.Log.Warn("records_ignored", "node", node, "cluster", theirs.Origin)
		return nil
	}
	if s.isStamping { // so that a change that has just been made isn't overwritten
		if _, err := s.stamp(ctx); err != nil {
			return err
		}
	}
	found.remembers = true
	for _, key := range lists.Keep(slices.Sorted(maps.Keys(theirs.Records)), isMirrored) {
		r, ours := theirs.Records[key], s.ledger.versions[key]
		found.has[key] = idOf(r.Version)
		var err error
		switch {
		case covers(ours, r.Version):
		case covers(r.Version, ours):
			s.Log.Warn("record_recalled", "node", node, "key", key)
			s.unannounced = lists.Union(s.unannounced, []string{key})
			if err = s.ledger.write(ctx, key, r.Value); err == nil {
				err = s.ledger.setVersion(ctx, key, r.Version)
			}
		case r.Digest == ours.Digest:
			err = s.ledger.setVersion(ctx, key, successor(ours, ours.Digest, r.Version))
		default:
			s.Log.Error("record_disputed", "node", node, "key", key)
			found.disputed[key] = r.Version
		}
		if err != nil {
			return err
		}
	}
	if len(s.unannounced) == 0 {
		return nil
	}
	err := s.Replaced(ctx, s.unannounced)
	if err == nil {
		s.unannounced = nil
	}
	return err
}

func (s *Service) stamp(ctx context.Context) (Copy, error) {
	s.isStamping = true
	if err := s.Complete(ctx); err != nil {
		return Copy{}, err
	}
	return s.ledger.stamp(ctx, s.Cluster())
}

// RecallAll calls [Service.Recall] for all connected agents. It fails if no agent has answered
// since the manager's start, because nothing then says whether the store is up to date. In that
// case it also waits briefly for the agents that aren't connected yet.
func (s *Service) RecallAll(ctx context.Context) error {
	if s == nil {
		return nil
	}
	agents := s.Agents()
	if s.recallConnected(ctx, agents); len(agents) == 0 || s.answered() > 0 {
		return nil
	}
	_, failed := engineconn.Each(slices.Sorted(maps.Keys(agents)), func(node string) (any, error) { return nil, s.Recall(ctx, node) })
	if s.answered() > 0 {
		return nil
	}
	return engineconn.NodesError("asking the agents whether the store is up to date", failed)
}

// recallConnected ignores failures. Such an agent is asked again before its node is used.
func (s *Service) recallConnected(ctx context.Context, agents map[string]Agent) {
	due := lists.Keep(slices.Sorted(maps.Keys(agents)), func(node string) bool {
		return agents[node].Connected && !s.isRecalled(node, agents[node])
	})
	_, _ = engineconn.Each(due, func(node string) (any, error) { return nil, s.Recall(ctx, node) })
}

// answered returns how many of the members' agents have answered, and forgets former members.
func (s *Service) answered() int {
	agents := s.Agents()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.holders, func(node string, _ *holder) bool { _, isMember := agents[node]; return !isMember })
	return len(s.holders)
}

// Remembers reports whether the store has been brought up to date with a copy on the node's agent.
// It is false if that agent had none, for example because it has lost its file.
func (s *Service) Remembers(node string) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holders[node] != nil && s.holders[node].remembers
}

// Share gives the store's records to the connected agents. Call it before a change is reported as
// done, so that the change survives a loss of the store. An agent that fails gets the records from
// [Service.Run] later.
func (s *Service) Share(ctx context.Context) {
	if s == nil {
		return
	}
	agents := s.Agents()
	if s.recallConnected(ctx, agents); s.answered() == 0 {
		return
	}
	var ours Copy
	err := s.work(ctx, func(ctx context.Context) (err error) {
		ours, err = s.stamp(ctx)
		return err
	})
	if err != nil {
		s.Log.Debug("records_not_versioned", "err", err) // the store reports its own failures
		return
	}
	connected := lists.Keep(slices.Sorted(maps.Keys(agents)), func(node string) bool { return agents[node].Connected })
	_, _ = engineconn.Each(connected, func(node string) (any, error) {
		s.update(ctx, node, agents[node], ours)
		return nil, nil
	})
}

// update sends an agent the records that it lacks, except for disputed ones.
func (s *Service) update(ctx context.Context, node string, agent Agent, ours Copy) {
	changes := Copy{Origin: ours.Origin, Records: map[string]Record{}}
	s.mu.Lock()
	h := s.holders[node]
	if h != nil && h.instance == agent.Instance {
		for key, r := range ours.Records {
			if _, isDisputed := h.disputed[key]; !isDisputed && h.has[key] != idOf(r.Version) {
				changes.Records[key] = r
			}
		}
	}
	s.mu.Unlock()
	if len(changes.Records) == 0 {
		return
	}
	err := s.call(ctx, node, wire.MirrorRequest, changes, nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && !h.isFailing && ctx.Err() == nil {
		s.Log.Warn("records_not_mirrored", "node", node, "err", err)
	}
	if h.isFailing = err != nil; err == nil {
		for key, r := range changes.Records {
			h.has[key] = idOf(r.Version)
		}
	}
}

// Run keeps the agents' copies up to date until ctx ends.
//
// After a restore of the store, it shares nothing until all agents have answered or the buckets
// have been adopted. A new version of an outdated record would only cause a dispute.
func (s *Service) Run(ctx context.Context) {
	for timing.Sleep(ctx, shareInterval) {
		agents := s.Agents()
		if s.recallConnected(ctx, agents); s.answered() < len(agents) {
			if restored, err := s.Buckets.Copied(ctx); err != nil || len(restored) > 0 {
				continue
			}
		}
		s.Share(ctx)
	}
}

// DisputeError means that the store and an agent have versions of a record that can't be ordered.
type DisputeError struct {
	Node string
	// Bucket is empty if the record is the list of users.
	Bucket string
}

func (e *DisputeError) Error() string {
	if e.Bucket == "" {
		return fmt.Sprintf("the store and the agent of %s each have changes to the users that the other lacks. %s",
			e.Node, advice.DisputedUsers())
	}
	return fmt.Sprintf("the store and the agent of %s each have changes to the records of %q that the other lacks; "+
		"the bucket is left alone until you run %s", e.Node, e.Bucket, advice.StoreOlder(e.Bucket).Command)
}

// BucketDispute returns a *[DisputeError] if a record of a bucket is disputed. It doesn't block.
func (s *Service) BucketDispute(bucket string) error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var nodes []string
	for node, h := range s.holders {
		for key := range h.disputed {
			if concerns(key, bucket) {
				nodes = append(nodes, node)
			}
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return &DisputeError{Node: slices.Min(nodes), Bucket: bucket}
}

// UsersDispute returns a *[DisputeError] if a node's agent disputes the list of users.
func (s *Service) UsersDispute(node string) error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.holders[node]; h != nil && h.disputed[record.Users.String()].Count > 0 {
		return &DisputeError{Node: node}
	}
	return nil
}

// SettleBucket ends the disputes about a bucket's records in favour of the store.
func (s *Service) SettleBucket(ctx context.Context, bucket string) error {
	return s.settle(ctx, func(key string) bool { return concerns(key, bucket) })
}

// SettleUsers ends the disputes about the list of users in favour of the store.
func (s *Service) SettleUsers(ctx context.Context) error {
	return s.settle(ctx, func(key string) bool { return key == record.Users.String() })
}

func (s *Service) settle(ctx context.Context, isSettled func(key string) bool) error {
	if s == nil || s.answered() == 0 {
		return nil
	}
	return s.work(ctx, func(ctx context.Context) error {
		rivals := map[string][]Version{}
		s.mu.Lock()
		for _, h := range s.holders {
			for key, v := range h.disputed {
				rivals[key] = append(rivals[key], v)
			}
		}
		s.mu.Unlock()
		for _, key := range lists.Keep(slices.Sorted(maps.Keys(rivals)), isSettled) {
			ours := s.ledger.versions[key]
			if err := s.ledger.setVersion(ctx, key, successor(ours, ours.Digest, rivals[key]...)); err != nil {
				return err
			}
			s.mu.Lock()
			for _, h := range s.holders {
				delete(h.disputed, key)
			}
			s.mu.Unlock()
		}
		return nil
	})
}
