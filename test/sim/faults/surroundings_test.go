package faults

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// surroundings are the services that machines provide to a cluster's programs.
type surroundings struct {
	engines engineClocks
	// clock is how far the manager's clock is ahead, in nanoseconds.
	clock atomic.Int64
	// readOnly means that the manager's store takes no writes.
	readOnly atomic.Bool

	mu sync.Mutex
	// resolvers has "slow" or "dead", by host. moves counts how often each machine has
	// got a new address.
	resolvers map[string]string
	moves     map[string]int
	// answers has the last address that each running manager or agent was given for a machine.
	answers map[string]map[string]string
}

func newSurroundings() *surroundings {
	return &surroundings{resolvers: map[string]string{}, moves: map[string]int{}, answers: map[string]map[string]string{}}
}

// surround carries out the steps that change the surroundings.
//
//	clock DURATION              how far the clock of this manager and the next ones is ahead; a running manager's clock jumps
//	resolver slow|dead|ok [HOST]   for "manager", the agent of a node, or all
//	renumber NODE               crash its machine, and start it with another address
//	read-only, writable HOST    the disk with the manager's store, or with a node's data and its agent's state
//	warnings                    list those of the status
func (w *world) surround(words []string) (outcome string) {
	switch words[0] {
	case "clock":
		ahead, err := time.ParseDuration(words[1])
		require.NoError(w.t, err)
		w.around.clock.Store(int64(ahead))
		if ahead.Abs() < time.Minute { // the next manager can't notice that, so the time in a warning may be off by as much
			w.ledger.skew += ahead.Abs()
		}
	case "resolver":
		w.around.mu.Lock()
		defer w.around.mu.Unlock()
		for _, host := range append([]string{managerHost}, w.names...) {
			if len(words) == 2 || host == words[2] {
				w.around.resolvers[host] = words[1]
			}
		}
	case "renumber":
		w.renumber(w.machines[words[1]])
	case "read-only", "writable":
		if words[1] == managerHost {
			w.around.readOnly.Store(words[0] == "read-only")
		} else {
			w.remount(w.machines[words[1]], words[0] == "read-only")
		}
	case "warnings":
		outcome = "warnings:"
		for _, warning := range w.status().Warnings {
			outcome += "\n" + warning.Node + ": " + warning.Text
		}
	default:
		require.Fail(w.t, "no such step", "%q", words)
	}
	return outcome
}

// address returns a machine's current address. s.mu must be held.
func (s *surroundings) address(name string) string { return fmt.Sprint(name, "~", s.moves[name]) }

// knows reports whether a host has a machine's current address, or can get it at once.
func (s *surroundings) knows(host, name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return lookupTimes[s.resolvers[host]] == 0 || s.answers[host][name] == s.address(name)
}

// resolves reports whether a host's resolver answers at once.
func (s *surroundings) resolves(host string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return lookupTimes[s.resolvers[host]] == 0
}

// isUnresolved reports whether the status rightly says that it knows nothing about a node, for lack
// of its address.
func (w *world) isUnresolved(name string) bool {
	says := slices.ContainsFunc(w.manager.NodeStatuses(), func(n cluster.NodeStatus) bool {
		return n.Node == name && n.Problem == cluster.NodeUnresolved
	})
	w.around.mu.Lock()
	defer w.around.mu.Unlock()
	return says && (w.around.answers[managerHost][name] == "" || (w.agents && w.around.answers[name][name] == ""))
}

// refusesLeader reports whether the status rightly says that a node is up, but that its agent can't
// record the leader. The leader can't start the workers there that report the copies.
func (w *world) refusesLeader(m *machine) bool {
	return m.readOnly && slices.ContainsFunc(w.manager.NodeStatuses(), func(n cluster.NodeStatus) bool {
		return n.Node == m.name && n.State == cluster.NodeUp && strings.Contains(n.Reason, "accepts no changes")
	})
}

// needsReadOnlyDisk reports whether a vbucket can't commit a write that must be persisted. Durable
// writes commit in order, so the next such write blocks all others, whatever the operator does.
func (w *world) needsReadOnlyDisk(at vbucket) bool {
	chain := w.chainOf(at)
	readOnly := func(node string) bool { return w.machines[node].readOnly }
	persisting := slices.DeleteFunc(slices.Clone(chain.Members()), func(node string) bool {
		return readOnly(node) || w.machines[node].engine == nil
	})
	return slices.ContainsFunc(chain.Members(), readOnly) && (len(persisting) <= len(chain)/2 || readOnly(chain.Active()))
}

// lookupTimes are those of a system with two name servers, of which the first or both are dead.
var lookupTimes = map[string]time.Duration{"slow": 5 * time.Second, "dead": 20 * time.Second}

// resolver returns the LookupHost of a manager or agent that is starting.
func (w *world) resolver(host string) func(context.Context, string) ([]string, error) {
	s := w.around
	s.mu.Lock()
	defer s.mu.Unlock()
	answers := map[string]string{} // a lookup of the previous program may still be running
	s.answers[host] = answers
	return func(ctx context.Context, name string) ([]string, error) {
		s.mu.Lock()
		state := s.resolvers[host]
		s.mu.Unlock()
		select {
		case <-time.After(lookupTimes[state]):
		case <-w.t.Context().Done(): // a lookup may outlast its program, but not the test
		case <-ctx.Done():
		}
		if state == "dead" || ctx.Err() != nil {
			return nil, &net.DNSError{Name: name, Err: "i/o timeout", IsTimeout: true}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		answers[name] = s.address(name)
		return []string{s.address(name)}, nil
	}
}

// dialer connects to the addresses that [world.resolver] returns. Nothing answers at an old one.
func (w *world) dialer(who string) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		host, port, _ := strings.Cut(addr, ":")
		name, _, _ := strings.Cut(host, "~")
		w.around.mu.Lock()
		current := w.around.address(name)
		w.around.mu.Unlock()
		if host != current {
			<-ctx.Done()
			return nil, &net.OpError{Op: "dial", Net: network, Err: ctx.Err()}
		}
		return w.net.Dialer(who)(ctx, network, name+":"+port)
	}
}

func (w *world) renumber(m *machine) {
	w.killEngine(m)
	w.killAgent(m)
	w.around.mu.Lock()
	w.around.moves[m.name]++
	w.around.mu.Unlock()
	w.startEngine(m)
	w.startAgent(m)
}

func (w *world) remount(m *machine, readOnly bool) {
	switch {
	case readOnly == m.readOnly:
		return
	case readOnly:
		w.failDisk(m)
	default:
		w.healDisk(m)
	}
	m.readOnly = readOnly
	w.protectState(m, readOnly)
	w.updateIsolation(m)
}

// protectState puts a folder in place of an agent's state file, or undoes that. Permissions
// wouldn't stop root from writing.
func (w *world) protectState(m *machine, protect bool) {
	if state := filepath.Join(m.dir, "agent.state"); protect {
		require.NoError(w.t, os.Rename(state, state+".aside"))
		require.NoError(w.t, os.Mkdir(state, 0o700))
	} else {
		require.NoError(w.t, os.Remove(state))
		require.NoError(w.t, os.Rename(state+".aside", state))
	}
}

// randomSurroundings is like [randomStory], but the surroundings change between the faults, and so
// does the leader.
func randomSurroundings(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 3 + rng.IntN(2), replicas: 1 + rng.IntN(2), agents: rng.IntN(6) > 0}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	order := rng.Perm(s.nodes)
	add := func(steps string) { // N is one of two nodes, so that faults overlap
		story = append(story, strings.Split(strings.ReplaceAll(steps, "N", fmt.Sprint("n", order[rng.IntN(2)])), ", ")...)
	}
	clock := func() string { return "clock " + pick("0s", "3s", "-3s", "20s", "-20s", "10m", "10m", "-10m", "26h") }
	if s.agents && rng.IntN(4) > 0 {
		add("auto after_s=5 max_nodes=2 rebuild_after_s=5 add_back_after_s=5 disk_period_s=5")
	}
	add(clock())
	for range 2 + rng.IntN(2) {
		changes := []string{clock(), "resolver " + pick("slow", "dead") + pick("", "", " manager", " N"), "read-only manager"}
		if s.agents {
			changes = append(changes, "read-only N", "read-only N", "resolver "+pick("slow", "dead"))
		}
		change := pick(changes...)
		add(change)
		if change != "read-only manager" && rng.IntN(3) > 0 { // no manager starts without a store
			add("stop-manager, " + pick("wait 1ms", "wait 6s", clock(), clock()) + ", start-manager, wait " + pick("1ms", "2s", "8s"))
		}
		add(pick("wait 1ms", "kill N", "kill N, kill-agent N", "kill N, start N",
			"kill-agent N, start-agent N", "renumber N", "start-rebalance N"))
		add("wait " + pick("1s", "8s", "8s", "20s") + ", writable manager")
		add(pick("wait 1ms", "advice", "advice", "shearpin failover N", "resolver ok", "writable N, start N, start-agent N, wait 8s"))
	}
	return s, append(story, "wait 8s", "advice"), false
}

// healSurroundings leaves the clock as it is.
func (w *world) healSurroundings() {
	w.surround([]string{"resolver", "ok"})
	w.around.engines.wrong.Clear()
	w.around.readOnly.Store(false)
	for _, m := range w.machines {
		w.remount(m, false)
	}
}

// surroundedStore is the store as a manager with a wrong clock sees it. A simulation has only one
// clock, so the times in the store are shifted instead: forward when they are written, and back
// when they are read. Times in memory stay as they are, like readings of a monotonic clock.
type surroundedStore struct {
	store.Store
	*surroundings
}

var (
	storedTime = regexp.MustCompile(`"(199\d|20\d\d)-\d\d-\d\dT[^"\\]+"`) // neither zero nor 1970, which stand for unknown times
	timeInKey  = regexp.MustCompile(`\d{20}`)
)

var errReadOnly = &fs.PathError{Op: "write", Path: "store", Err: syscall.EROFS}

func shiftValue(value []byte, by int64) []byte {
	if by == 0 {
		return value
	}
	return storedTime.ReplaceAllFunc(value, func(text []byte) []byte {
		var at time.Time
		if at.UnmarshalJSON(text) != nil {
			return text
		}
		return strconv.AppendQuote(nil, at.Add(time.Duration(by)).Format(time.RFC3339Nano))
	})
}

func shiftKey(key string, by int64) string {
	return timeInKey.ReplaceAllStringFunc(key, func(digits string) string {
		at, err := strconv.ParseInt(digits, 10, 64)
		if err != nil {
			return digits
		}
		return fmt.Sprintf("%020d", at+by)
	})
}

func (s surroundedStore) Get(ctx context.Context, key string) (value []byte, revision uint64, err error) {
	ahead := s.clock.Load()
	value, revision, err = s.Store.Get(ctx, shiftKey(key, ahead))
	return shiftValue(value, -ahead), revision, err
}

func (s surroundedStore) List(ctx context.Context, prefix string) ([]store.Entry, error) {
	ahead := s.clock.Load()
	entries, err := s.Store.List(ctx, prefix)
	for i, e := range entries {
		entries[i].Key, entries[i].Value = shiftKey(e.Key, -ahead), shiftValue(e.Value, -ahead)
	}
	return entries, err
}

func (s surroundedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	if s.readOnly.Load() {
		return 0, errReadOnly
	}
	ahead := s.clock.Load()
	return s.Store.CompareAndSet(ctx, shiftKey(key, ahead), shiftValue(value, ahead), expected)
}

func (s surroundedStore) Delete(ctx context.Context, key string, expected uint64) error {
	if s.readOnly.Load() {
		return errReadOnly
	}
	return s.Store.Delete(ctx, shiftKey(key, s.clock.Load()), expected)
}
