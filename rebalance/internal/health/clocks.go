package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// An active expires documents by its engine's clock, and deletes them from its replicas too. So a
// node whose clock is wrong must have no actives. This file compares the engines' clocks with each
// other. The manager's own clock has no vote, because it may be the wrong one.

const (
	// clockTimeout bounds a routine reading of a clock, which the next one can make up for.
	clockTimeout = 3 * time.Second
	// neededClockTimeout bounds a reading that a bucket waits for, so that even a busy engine gets
	// its actives. A reading is uncertain by the time that it takes, which mustn't make a right
	// clock wrong.
	neededClockTimeout = maxClockError / 2
	// clockTick is longer than the interval at which an engine updates the time that it reports.
	clockTick = 1500 * time.Millisecond
)

// clocks is what a [Monitor] knows about the engines' clocks.
type clocks struct {
	mu sync.Mutex
	// readings keeps the last reading of a node that is down, which still says what the time is.
	readings map[string]clockReading
	wrong    map[string]time.Duration
	// corrected lists the nodes that are only in wrong because [Options].SlowClock is outstanding.
	corrected []string
}

// clockReading is the time that an engine showed, and the manager's monotonic time of the question.
type clockReading struct{ shown, at time.Time }

// timesAt returns what the clocks show at the given time. c.mu must be held.
func (c *clocks) timesAt(now time.Time) map[string]time.Time {
	times := make(map[string]time.Time, len(c.readings))
	for node, r := range c.readings {
		times[node] = r.shown.Add(now.Sub(r.at))
	}
	return times
}

// CheckClocks reads the clocks of the given nodes, and updates [Node].WrongClock. Call it before a
// node gets actives, because its engine may have restarted since the last check. It returns the
// nodes that could not be read. An engine only reports its time together with a loaded bucket. If
// the given bucket is empty, any is used, and a busy engine gets less time.
func (m *Monitor) CheckClocks(ctx context.Context, bucket string, nodes []string) map[string]error {
	if m.Connect == nil || len(nodes) == 0 {
		return nil
	}
	defer m.reportSlowClocks(ctx)
	failed := m.readClocks(ctx, bucket, nodes)
	m.readClocks(ctx, "", m.unreadClocks())
	if m.judgeClocks(false) || !timing.Sleep(ctx, clockTick) {
		return failed
	}
	// A clock seems to have gone wrong. But an engine that was frozen briefly shows an old time,
	// and the other readings are off if the manager was suspended. So read all clocks once more.
	m.readClocks(ctx, "", lists.Union(nodes, m.Running()))
	m.judgeClocks(true)
	return failed
}

// Running returns the nodes whose engines answer, or have yet to be checked.
func (m *Monitor) Running() []string {
	return lists.Keep(m.Nodes(), func(name string) bool {
		n := m.Node(name)
		isUp := n.State == cluster.NodeUp && n.Problem != cluster.NodeSlow && n.Problem != cluster.NodeNoAgent
		return isUp || n.Starting() || m.Pending(name)
	})
}

// unreadClocks returns the running nodes whose clocks this manager has yet to read.
func (m *Monitor) unreadClocks() []string {
	nodes := m.Running()
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	return slices.DeleteFunc(nodes, func(node string) bool { return !m.clocks.readings[node].at.IsZero() })
}

func (m *Monitor) readClocks(ctx context.Context, bucket string, nodes []string) map[string]error {
	timeout := neededClockTimeout
	if bucket == "" {
		timeout = clockTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var all task.Group
	errs := make([]error, len(nodes))
	for i, node := range nodes {
		buckets := []string{bucket}
		if bucket == "" {
			buckets = lists.Union(slices.Sorted(slices.Values(m.Buckets(node))), m.Former(node))
		}
		all.Go(func() { errs[i] = m.readClock(ctx, node, buckets) })
	}
	all.Wait()
	failed := map[string]error{}
	for i, err := range errs {
		if err != nil {
			failed[nodes[i]] = err
		}
	}
	return failed
}

// readClock reads a node's clock through the first of the buckets that it has loaded.
func (m *Monitor) readClock(ctx context.Context, node string, buckets []string) (err error) {
	var shown time.Time
	asked := time.Now()
	for _, bucket := range buckets {
		if shown, err = m.Clock(ctx, node, bucket); !m.LacksBucket(err) {
			break
		}
	}
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	switch {
	case !shown.IsZero() && time.Since(asked) <= neededClockTimeout:
		m.clocks.readings[node] = clockReading{shown, asked}
	case m.clocks.wrong[node] != 0 && (len(buckets) == 0 || m.LacksBucket(err)):
		// The engine has restarted, perhaps with the right time. Only a node that counts as healthy
		// gets its buckets again, and it is checked once more before it gets actives.
		delete(m.clocks.readings, node)
	}
	return err
}

// judgeClocks works out which clocks are wrong. If one has newly gone wrong, and that isn't
// confirmed, it changes nothing and returns false.
func (m *Monitor) judgeClocks(isConfirmed bool) bool {
	members, c := m.Nodes(), &m.clocks
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.readings, func(node string, _ clockReading) bool { return !slices.Contains(members, node) })
	wrong := wrongClocks(c.timesAt(time.Now()))
	for node, ahead := range wrong {
		switch {
		case c.wrong[node] != 0:
		case !isConfirmed:
			return false
		default:
			m.Log.Warn("clock_wrong", "part", processName, "node", node, "ahead", ahead.Round(time.Second))
		}
	}
	c.corrected = nil
	for node, ahead := range c.wrong {
		if ahead < 0 && wrong[node] == 0 && slices.Contains(members, node) {
			wrong[node], c.corrected = ahead, append(c.corrected, node)
		}
	}
	c.wrong = wrong
	return true
}

// reportSlowClocks calls [Options].SlowClock, and then ends the verdicts on the slow clocks that
// [Monitor.judgeClocks] has found right.
func (m *Monitor) reportSlowClocks(ctx context.Context) {
	c := &m.clocks
	c.mu.Lock()
	wrong, corrected := maps.Clone(c.wrong), c.corrected
	c.mu.Unlock()
	for node, ahead := range wrong {
		if ahead > 0 {
			continue
		}
		if err := m.SlowClock(ctx, node); err != nil {
			m.Log.Warn("slow_clock_not_recorded", "part", processName, "node", node, "err", err)
			continue
		}
		c.mu.Lock()
		if slices.Contains(corrected, node) && slices.Contains(c.corrected, node) {
			c.corrected = lists.Exclude(c.corrected, node)
			delete(c.wrong, node)
		}
		c.mu.Unlock()
	}
}

// withClock adds the verdict on a node's clock to its state.
func (m *Monitor) withClock(n Node) Node {
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	n.WrongClock = m.clocks.wrong[n.Name]
	if n.WrongClock != 0 && n.State == cluster.NodeUp && n.Problem == "" {
		n.Problem, n.Reason = cluster.NodeWrongClock, n.whyClockIsWrong()
	}
	return n
}

func (n Node) whyClockIsWrong() string {
	direction := "ahead of"
	if n.WrongClock < 0 {
		direction = "behind"
	}
	return fmt.Sprintf("its clock is %v %s the other engines', so it gets no actives", n.WrongClock.Abs().Round(time.Minute), direction)
}

// ClockError returns an error if the node's clock is wrong.
func (n Node) ClockError() error {
	if n.WrongClock == 0 {
		return nil
	}
	return &cluster.NodeError{Node: n.Name, Err: fmt.Errorf("%s: correct the clock first", n.whyClockIsWrong())}
}

// WrongClocks returns the nodes whose clocks are wrong, sorted.
func (m *Monitor) WrongClocks() []string {
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	return slices.Sorted(maps.Keys(m.clocks.wrong))
}

// ClockLead returns how far the manager's own clock is ahead of most engines' clocks, at least.
func (m *Monitor) ClockLead() time.Duration {
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	now := time.Now()
	times := slices.SortedFunc(maps.Values(m.clocks.timesAt(now)), time.Time.Compare)
	if len(times) == 0 {
		return 0
	}
	return max(now.Sub(times[len(times)/2])-2*clockTick, 0) // engines round down to a second, and lag by a tick
}
