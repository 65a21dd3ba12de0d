package page

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// The graphs show the last historyLength, with one point for each sampleInterval.
const (
	historyLength  = 15 * time.Minute
	sampleInterval = 5 * time.Second
)

// History keeps the figures for the page's graphs. It records even while nobody is viewing the
// page, because people open it after an incident.
type History struct {
	// changed is signalled when an event may have changed the numbers of vbuckets that lack an
	// active or a replica. [History.Record] then fetches the status and counts them again.
	changed chan struct{}

	mu      sync.Mutex
	samples []sample
	marks   []mark
}

// sample is one point on the page's graphs. It covers one sampleInterval, and holds the highest
// values seen in that time, so that even a short outage is visible. At is in milliseconds since
// 1970.
type sample struct {
	At       int64  `json:"at"`
	Ops      uint64 `json:"ops"`
	NoActive int    `json:"no_active"`
	Missing  int    `json:"missing"`
}

// mark is an event that is shown as a marker on the graphs.
type mark struct {
	At   int64  `json:"at"`
	Text string `json:"text"`
}

const maxMarks = 50

func newHistory() *History { return &History{changed: make(chan struct{}, 1)} }

// RecordEvent records an event of the cluster. It never blocks.
func (h *History) RecordEvent(event cluster.Event) {
	switch e := event.(type) {
	case cluster.NodeChanged:
		if e.After.State == cluster.NodeDown && e.Before.State != cluster.NodeDown {
			h.mark(e.At, e.After.Node+" is down")
		}
	case cluster.AutoFailoverDecision:
		if e.Refused != "" {
			h.mark(e.At, "automatic failover refused: "+string(e.Refused))
		}
	case cluster.FailoverEnded:
		h.mark(e.Report.Ended, advice.And(e.Report.Nodes)+" failed over")
	case cluster.RebalanceStarted:
		h.mark(e.At, "rebalance started")
	case cluster.RebalanceEnded:
		h.mark(e.Report.Ended, "rebalance "+string(e.Report.Outcome))
	case cluster.MoveEnded, cluster.BucketCreated, cluster.BucketDeleted, cluster.BucketEdited:
	case cluster.JanitorEnded:
		if e.Report.Fixes() == 0 {
			return
		}
	default:
		return
	}
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

func (h *History) mark(at time.Time, text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.marks = tail(append(h.marks, mark{at.UnixMilli(), text}), maxMarks)
}

// Record samples the figures for the page's graphs once a second, until ctx ends. It only fetches
// the cluster's full status again when an event indicates that the figures may have changed.
func (h *History) Record(ctx context.Context, status func(context.Context) (cluster.Status, error), nodes func() []cluster.NodeStatus) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var now sample
	for stale := true; ; {
		if stale {
			limited, cancel := context.WithTimeout(ctx, pollTimeout)
			s, err := status(limited)
			if stale = err != nil; !stale {
				now.NoActive, now.Missing = shortfall(s)
			}
			cancel()
		}
		now.At, now.Ops = time.Now().Truncate(sampleInterval).UnixMilli(), 0
		for _, n := range nodes() {
			now.Ops += n.OpsPerSecond
		}
		if !stale { // otherwise the graphs have a gap
			h.add(now)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		select {
		case <-h.changed:
			stale = true
		default:
		}
	}
}

// shortfall counts the vbuckets that have no active on a running node, and the replicas that are
// missing or on nodes that aren't running.
func shortfall(s cluster.Status) (noActive, missing int) {
	for _, b := range s.Buckets {
		noActive += b.Map.Lost + problems.Unreachable(s, b)
		replicas := 0
		for _, n := range s.Nodes {
			if !n.Gone() {
				replicas += b.Map.Nodes[n.Node].Replica
			}
		}
		missing += max(0, b.VBuckets*b.Replicas-replicas)
	}
	return noActive, missing
}

func (h *History) add(s sample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.samples); n > 0 && h.samples[n-1].At == s.At {
		last := h.samples[n-1]
		h.samples[n-1] = sample{s.At, max(last.Ops, s.Ops), max(last.NoActive, s.NoActive), max(last.Missing, s.Missing)}
		return
	}
	h.samples = tail(append(h.samples, s), int(historyLength/sampleInterval))
}

// graphs is the data for the page's graphs. All times are in milliseconds.
type graphs struct {
	From    int64    `json:"from"`
	Until   int64    `json:"until"`
	Step    int64    `json:"step"`
	Samples []sample `json:"samples"`
	Marks   []mark   `json:"marks"`
}

func (h *History) graphs(now time.Time) graphs {
	until := now.Truncate(sampleInterval).Add(sampleInterval)
	g := graphs{From: until.Add(-historyLength).UnixMilli(), Until: until.UnixMilli(), Step: sampleInterval.Milliseconds()}
	h.mu.Lock()
	defer h.mu.Unlock()
	g.Samples = slices.DeleteFunc(append([]sample{}, h.samples...), func(s sample) bool { return s.At < g.From })
	g.Marks = slices.DeleteFunc(append([]mark{}, h.marks...), func(m mark) bool { return m.At < g.From })
	return g
}
