package health

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file reads the engines' clocks. Package clocks decides which of them are wrong.

// clockTimeout bounds a routine reading of a clock, which the next one can make up for. A reading
// that a bucket waits for gets [clocks.MaxReadingTime], so that even a busy engine gets its
// actives.
const clockTimeout = 3 * time.Second

// engineClocks is what a [Monitor] knows about the engines' clocks.
type engineClocks struct {
	mu sync.Mutex
	clocks.Engines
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
	if m.judgeClocks(false) || !timing.Sleep(ctx, clocks.Tick) {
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
	return slices.DeleteFunc(nodes, m.clocks.IsRead)
}

func (m *Monitor) readClocks(ctx context.Context, bucket string, nodes []string) map[string]error {
	timeout := clocks.MaxReadingTime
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
	if !m.clocks.Read(node, shown, asked, time.Now()) && (len(buckets) == 0 || m.LacksBucket(err)) {
		m.clocks.Restarted(node)
	}
	return err
}

// judgeClocks works out which clocks are wrong. If one has newly gone wrong, and that isn't
// confirmed, it changes nothing and returns false.
func (m *Monitor) judgeClocks(isConfirmed bool) bool {
	members := m.Nodes()
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	newlyWrong := m.clocks.Judge(members, time.Now(), isConfirmed)
	if !isConfirmed {
		return len(newlyWrong) == 0
	}
	for node, ahead := range newlyWrong {
		m.Log.Warn("clock_wrong", "part", processName, "node", node, "ahead", ahead.Round(time.Second))
	}
	return true
}

// reportSlowClocks calls [Options].SlowClock, and then ends the verdicts on the slow clocks that
// [Monitor.judgeClocks] has found right.
func (m *Monitor) reportSlowClocks(ctx context.Context) {
	m.clocks.mu.Lock()
	slow, corrected := m.clocks.Slow()
	m.clocks.mu.Unlock()
	for _, node := range slow {
		if err := m.SlowClock(ctx, node); err != nil {
			m.Log.Warn("slow_clock_not_recorded", "part", processName, "node", node, "err", err)
		} else if slices.Contains(corrected, node) {
			m.clocks.mu.Lock()
			m.clocks.Acquit(node)
			m.clocks.mu.Unlock()
		}
	}
}

// withClock adds the verdict on a node's clock to its state.
func (m *Monitor) withClock(n Node) Node {
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	n.WrongClock = m.clocks.Ahead(n.Name)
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
	return m.clocks.Wrong()
}

// ClockLead returns how far the manager's own clock is ahead of most engines' clocks, at least.
func (m *Monitor) ClockLead() time.Duration {
	m.clocks.mu.Lock()
	defer m.clocks.mu.Unlock()
	return m.clocks.Lead(time.Now())
}
