package collections

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Bucket gives access to one bucket's record in the store, and to its nodes. The caller of [Settle]
// or [Change] must hold the bucket's collections lock.
type Bucket interface {
	// Load returns the stored record, and the bucket's servers.
	Load(ctx context.Context) (r Record, servers []string, err error)
	// Save stores the bucket's encoded [Record]. It fails with [ErrOvertaken] if the stored Record
	// or the bucket's list of servers has changed since the last Load or Save.
	Save(ctx context.Context, record []byte) error
	// Read reads the nodes' manifests. It returns the nodes that answer, and the errors of the
	// others. The nodes are ordered by their lowest active vbucket, and nodes without an active
	// come last.
	Read(ctx context.Context, r Record) (answered []Node, unread error)
	// Write makes the writes in parallel, and returns the errors by node. If a node refuses a write
	// because its manifest has changed since it was read, the error is [ErrOvertaken]. Any other
	// refusal is a *[NodeRefusal].
	Write(ctx context.Context, writes []Write) map[string]error
}

var (
	// ErrOvertaken means that another writer was faster.
	ErrOvertaken = errors.New("the collections were changed concurrently")
	// ErrIncomplete means that a change is stored, but some nodes don't have it yet. They get it
	// later.
	ErrIncomplete = errors.New("not all nodes have the collections manifest yet")
)

// NodeRefusal means that a node doesn't accept a manifest.
type NodeRefusal struct{ Node, Reason string }

func (e *NodeRefusal) Error() string {
	return fmt.Sprintf("node %s refuses this: %s", e.Node, e.Reason)
}

const (
	// QueueTimeout is how long a change may wait for the bucket's collections lock.
	QueueTimeout = 45 * time.Second
	// ChangeTimeout limits a request to change a bucket's collections, including its wait for the
	// bucket's collections lock. It is shorter than the 75 s that SDKs wait for an answer.
	ChangeTimeout = QueueTimeout + 20*time.Second

	// maxRounds limits the attempts to update the manifest when they keep losing the race against
	// another writer.
	maxRounds = 50
)

// round is one attempt to bring a bucket's stored [Record] and its nodes' manifests up to date. The
// embedded [facts] are read at the start, and then updated to reflect the attempt's own writes.
type round struct {
	facts

	bucket Bucket
	// allServers names all of the bucket's servers, including those that haven't answered. unread
	// combines the errors of all nodes whose manifests couldn't be read.
	allServers []string
	unread     error
}

func read(ctx context.Context, b Bucket) (*round, error) {
	record, servers, err := b.Load(ctx)
	if err != nil {
		return nil, err
	}
	r := &round{record: record, silent: servers, bucket: b, allServers: servers}
	var answered []Node
	answered, r.unread = b.Read(ctx, record)
	hasNoAnswers := len(answered) == 0 && r.unread != nil
	if hasNoAnswers && record.UID == 0 {
		// No node has answered, and the store has no collections on record. That doesn't prove that
		// the bucket has none: if the bucket was adopted from running nodes, only those nodes may
		// know its collections.
		return nil, r.unread
	}
	for _, n := range answered {
		if slices.Contains(servers, n.Name) {
			r.servers, r.silent = append(r.servers, n), lists.Exclude(r.silent, n.Name)
		} else {
			r.joining = append(r.joining, n)
		}
	}
	return r, nil
}

// Current returns the manifest that [Settle] would store. It changes nothing, so the caller doesn't
// need the bucket's collections lock.
func Current(ctx context.Context, b Bucket) (Manifest, error) {
	r, err := read(ctx, b)
	if err != nil {
		return Manifest{}, err
	}
	p, err := decide(r.facts, nil)
	return p.record.Manifest, err
}

// Settle brings the store and the nodes into agreement. It first merges into the store any changes
// that other programs have made directly on the servers, and then sends the resulting manifest to
// the nodes. If the store is up to date but some node isn't, the error wraps [ErrIncomplete].
func Settle(ctx context.Context, b Bucket) error {
	_, err := settle(ctx, b, nil)
	return err
}

// settle implements [Settle], and returns the last [round] that it ran. If the caller passes a
// [plan], settle also undoes that plan's changes to the manifest.
func settle(ctx context.Context, b Bucket, undone *plan) (r *round, err error) {
	for range maxRounds {
		if r, err = read(ctx, b); err != nil {
			return nil, err
		}
		var p plan
		if undone == nil {
			p, err = decide(r.facts, nil)
		} else {
			p, err = decideUndo(r.facts, *undone)
		}
		if err != nil {
			return nil, err
		}
		if err = r.save(ctx, p.record); err == nil {
			undone = nil
			_, err = r.send(ctx, p.writes, false)
		}
		if !errors.Is(err, ErrOvertaken) {
			break
		}
	}
	return r, err
}

// save stores a record if it differs from the stored one.
func (r *round) save(ctx context.Context, next Record) error {
	if text := next.stored(); !bytes.Equal(text, r.record.stored()) {
		if err := r.bucket.Save(ctx, text); err != nil {
			return err
		}
	}
	r.record = next
	return nil
}

// send delivers the manifest to the nodes, and records which servers now have it.
//
// It tries the first node on its own. If another writer has got there first, or if that node
// refuses a tentative change, send returns true without trying the rest. The caller can then still
// undo the change.
func (r *round) send(ctx context.Context, writes []Write, tentative bool) (rejected bool, err error) {
	if c := r.record.Conflict; c != nil {
		// The stored manifest must not be sent during a conflict. But an engine forgets its
		// manifest when it restarts, so resend the one that it had before.
		r.bucket.Write(ctx, r.writesAfterRestart()) // the next round repeats any write that fails
		return false, incomplete(c)
	}
	failed := map[string]error{}
	if len(writes) > 0 {
		// All writers of manifests begin with the same node. So if two of them race, that node
		// refuses the loser before the loser has changed anything.
		maps.Copy(failed, r.bucket.Write(ctx, writes[:1]))
		firstErr := failed[writes[0].Node]
		isRefused := errors.As(firstErr, new(*NodeRefusal))
		if errors.Is(firstErr, ErrOvertaken) || (tentative && isRefused) {
			return true, incomplete(firstErr)
		}
		maps.Copy(failed, r.bucket.Write(ctx, writes[1:]))
	}
	var taken []string
	refusals := map[string]string{}
	maps.Copy(refusals, r.record.Refusals)
	maps.DeleteFunc(refusals, func(node, _ string) bool { return !slices.Contains(r.silent, node) })
	for i, n := range r.servers {
		if failed[n.Name] == nil {
			r.servers[i], taken = Node{Name: n.Name, Manifest: r.record.Manifest}, append(taken, n.Name)
		} else if refusal, ok := errors.AsType[*NodeRefusal](failed[n.Name]); ok {
			refusals[n.Name] = refusal.Reason
			if n.hasOtherNames(r.record.Manifest) {
				refusals[n.Name] = "its engine has another name for an ID than its data files; " +
					"restart that engine, or before version 8.0 take the node out with a rebalance"
			}
		}
	}
	next := r.record.confirmed(r.allServers, taken)
	next.Refusals = refusals
	err = errors.Join(r.unread, r.save(ctx, next))
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		err = errors.Join(err, failed[node])
	}
	return false, incomplete(err)
}

func incomplete(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrIncomplete, err)
}

// Guard decides whether the manifest next may replace the stored manifest. If so, it calls commit,
// which makes the change, and returns commit's error. Otherwise it returns why the change is
// refused.
type Guard func(next Manifest, commit func() error) error

// Change applies an edit to the bucket's current manifest, and returns the new uid. The error says
// whether the change was made:
//
//   - If it wraps [ErrIncomplete], the change was made, but some nodes only get it later.
//   - If it is a *[RefusedError], the change was not made.
//   - After any other error, the change may or may not have been made.
func Change(ctx context.Context, b Bucket, edit Edit, guard Guard) (uid uint64, err error) {
	r, err := settle(ctx, b, nil)
	for range maxRounds {
		if err != nil && !errors.Is(err, ErrIncomplete) {
			return 0, err
		}
		p, refused := decideChange(r.facts, edit)
		if refused != nil {
			return 0, refused
		} else if p.record.UID == r.record.UID {
			return p.record.UID, err
		}
		var undone *plan
		err = guard(p.record.Manifest, func() (err error) {
			undone, err = r.commit(ctx, p)
			return err
		})
		// If another writer got to the store first, nothing has changed, and we can try again.
		// ErrOvertaken together with ErrIncomplete is different: our change was already stored when
		// the other writer overtook us.
		isOvertakenInStore := errors.Is(err, ErrOvertaken) && !errors.Is(err, ErrIncomplete)
		if undone == nil && !isOvertakenInStore {
			return p.record.UID, err
		}
		refusal, isRefused := errors.AsType[*NodeRefusal](err)
		r, err = settle(ctx, b, undone)
		isUndoStored := err == nil || errors.Is(err, ErrIncomplete)
		if isRefused && isUndoStored {
			return 0, &RefusedError{Reason: refusal.Error()}
		}
	}
	return 0, ErrOvertaken
}

// commit stores a planned change, and sends the new manifest to the nodes. It returns a non-nil
// [plan] only if the change has failed after it was stored, and the caller has to undo it.
func (r *round) commit(ctx context.Context, p plan) (undone *plan, err error) {
	if err := r.save(ctx, p.record); err != nil {
		return nil, err
	}
	tentative := p.creates || p.modifies
	rejected, err := r.send(ctx, p.writes, tentative)
	refusal, isRefused := errors.AsType[*NodeRefusal](err)
	// A change of settings can always be undone. A creation can be undone only if no server has
	// accepted it, which is the case if send stopped at the first node.
	canUndo := rejected || p.modifies
	switch {
	case isRefused && canUndo:
		return &p, refusal
	case rejected && tentative:
		return &p, ErrOvertaken
	case errors.Is(err, ErrOvertaken):
		if err = Settle(ctx, r.bucket); !errors.Is(err, ErrIncomplete) {
			err = incomplete(err)
		}
	}
	return nil, err
}
