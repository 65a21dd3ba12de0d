package nodes

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Leadership is the term in which this manager leads the cluster. Remote agents refuse commands
// from earlier terms, so a manager that froze and was replaced does no harm when it resumes. A
// manager without remote agents doesn't start a term.
type Leadership struct {
	Buckets *store.Buckets
	// Manager is an ID that is new for each start of a manager. The term alone can't tell managers
	// apart, because managers that run on two copies of a store have the same term.
	Manager string
	// Volatile means that the store is lost when the manager exits.
	Volatile bool
	// Supersede lets this manager take over from another one, even with a store that may be
	// outdated. See [Leadership.Generation].
	Supersede bool

	hasRenewed atomic.Bool

	taking sync.Mutex
	term   atomic.Pointer[wire.Term]

	mu sync.Mutex
	// root is the process to stop when another manager takes over. It exits with the error in the
	// next field.
	root     *actors.PID
	replaced *cluster.ReplacedError
	// PendingWrites tracks the background call of [Leadership.storeReplaced]. The store must stay
	// open until that call has returned.
	PendingWrites task.Group
	Log           *slog.Logger
}

// errVolatileStore is the error for using remote agents without a persistent store. Agents refuse
// managers whose term is lower than one that they have seen, and the store keeps the count of
// terms. If the store were lost, later managers would start counting again, and the agents would
// refuse them.
var errVolatileStore = errors.New("rebalance: nodes with agents need a Config.Store")

// Take acquires the next term, unless this manager already has a term.
func (l *Leadership) Take(ctx context.Context) error {
	if l.Volatile {
		return errVolatileStore
	}
	l.taking.Lock()
	defer l.taking.Unlock()
	if l.term.Load() != nil {
		return nil
	}
	was, err := l.Buckets.Replaced(ctx)
	if err != nil {
		return err
	}
	if was != nil && !l.Supersede {
		return &cluster.ReplacedError{Node: was.Node, Copied: was.Copied}
	}
	generation, err := l.Generation(ctx)
	if err != nil {
		return err
	}
	revision, err := l.Buckets.NextTerm(ctx)
	if err != nil {
		return err
	}
	l.term.Store(&wire.Term{Generation: generation, Revision: revision})
	return nil
}

// Generation returns the store's generation. If l.Supersede is set, the first call starts a new
// generation, so that the store is treated as if it had been restored from a backup.
func (l *Leadership) Generation(ctx context.Context) (uint64, error) {
	if !l.Supersede || l.hasRenewed.Load() {
		return l.Buckets.Generation(ctx)
	}
	generation, err := l.Buckets.Renew(ctx, 0)
	l.hasRenewed.Store(err == nil)
	return generation, err
}

// Term returns the current term, zero if none was taken.
func (l *Leadership) Term() wire.Term {
	if term := l.term.Load(); term != nil {
		return *term
	}
	return wire.Term{}
}

// SetRoot sets the process to stop when another manager takes over.
func (l *Leadership) SetRoot(root *actors.PID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.root = root
	l.resign()
}

// Lost stops this manager, because another one has taken over.
func (l *Leadership) Lost(to *cluster.ReplacedError) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.replaced == nil {
		l.replaced = to
		if term := l.term.Load(); term != nil {
			l.PendingWrites.Start(func() error { l.storeReplaced(*term, to); return nil }, func(crash error) { task.Report(l.Log, crash) })
		}
		l.resign()
	}
}

// storeReplaced notes in the store that another manager has replaced this one. Without that note,
// this manager would simply start a new term after a restart, and lead again with an outdated
// store.
func (l *Leadership) storeReplaced(term wire.Term, to *cluster.ReplacedError) {
	ctx, cancel := context.WithTimeout(context.Background(), catalog.RecordLimit)
	defer cancel()
	err := l.Buckets.NoteReplaced(ctx, store.Replaced{
		Term: store.Version{Generation: term.Generation, Revision: term.Revision}, Node: to.Node, Copied: to.Copied,
	})
	if err != nil { // after a restart, this manager would take over again
		l.Log.With("part", "agents").Error("replacement_not_noted", "node", to.Node, "err", err)
	}
}

// resign stops the root process if this manager was replaced. l.mu must be held.
func (l *Leadership) resign() {
	if l.root != nil && l.replaced != nil {
		l.root.Exit(l.replaced)
	}
}
