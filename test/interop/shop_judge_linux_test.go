package interop

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// shopJudge knows what the test has done to the cluster and when. It fails the test on any error
// or warning that this doesn't explain.
type shopJudge struct {
	test testing.TB
	// These belong to checkStatus, and only count lag while the cluster is calm.
	lastInSync time.Time
	lagReports int

	mu       sync.Mutex
	episodes []episode
	requests map[string]requestCounts
	failures map[string]int
}

// episode lasts until the next one begins.
type episode struct {
	kind  episodeKind
	began time.Time
	// node is the one that stops or leaves.
	node string
	// maps are the buckets' maps before a crash, and killed is when the engine was gone.
	maps   map[string]vbmap.Map
	killed time.Time
}

type episodeKind string

const (
	calm      episodeKind = "calm"
	rebooting episodeKind = "reboot"
	crashing  episodeKind = "crash"
	replacing episodeKind = "replacement"
)

type requestCounts struct {
	all, failed, slow int
	longest           time.Duration
}

func newShopJudge(t testing.TB) *shopJudge {
	j := &shopJudge{test: t, requests: map[string]requestCounts{}, failures: map[string]int{}}
	j.begin(episode{kind: calm})
	t.Cleanup(func() {
		for _, name := range slices.Sorted(maps.Keys(j.requests)) {
			c := j.requests[name]
			t.Logf("%s: %d requests, %d failed, %d over %v, longest %v",
				name, c.all, c.failed, c.slow, appTimeout, c.longest.Round(time.Millisecond))
		}
		t.Logf("%d reports of lagging replicas; failures: %v", j.lagReports, j.failures)
	})
	return j
}

func (j *shopJudge) begin(e episode) {
	j.mu.Lock()
	defer j.mu.Unlock()
	e.began = time.Now()
	j.episodes = append(j.episodes, e)
}

func (j *shopJudge) noteKill() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.episodes[len(j.episodes)-1].killed = time.Now()
}

// during returns the last episode in a period that wasn't calm, or else a calm one.
func (j *shopJudge) during(from, to time.Time) episode {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, e := range slices.Backward(j.episodes) {
		if e.kind != calm && !e.began.After(to) {
			return e
		}
		if e.began.Before(from) {
			break
		}
	}
	return episode{kind: calm}
}

// failf fails the test, but only prints the first two failures of a kind.
func (j *shopJudge) failf(kind, format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failures[kind]++; j.failures[kind] <= 2 {
		j.test.Errorf("%s: %s: %.2000s", time.Now().Format(time.StampMilli), kind, fmt.Sprintf(format, args...))
	}
}

// hits reports whether a key's active has crashed.
func (e episode) hits(bucket, key string) bool {
	m := e.maps[bucket]
	return e.kind == crashing && m[shopVBucket(key, len(m))].Active() == e.node
}

// mayBeLost reports whether a plain write was made just before its active crashed.
func (j *shopJudge) mayBeLost(bucket, key string, c ledgerChange) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.episodes, func(e episode) bool {
		return e.began.Sub(c.returned) < lossWindow && (e.killed.IsZero() || c.called.Before(e.killed)) && e.hits(bucket, key)
	})
}

// request judges a request that has just returned. A move may leave a durable write ambiguous, and
// a crash interrupts the vbuckets whose active it hits. Nothing else may fail.
func (j *shopJudge) request(bucket, verb, key string, called time.Time, err error) {
	took, e := time.Since(called), j.during(called, time.Now())
	name := fmt.Sprintf("%s, %s, %s", e.kind, bucket, verb)
	switch {
	case err == nil:
	case e.kind != calm && errors.Is(err, gocb.ErrDurabilityAmbiguous):
	case key != "" && e.hits(bucket, key) && isAny(err, outageErrors...):
	default:
		j.failf(name, "after %v: %v", took, err)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	c := j.requests[name]
	c.all, c.longest = c.all+1, max(c.longest, took)
	if err != nil {
		c.failed++
	}
	if took > appTimeout {
		c.slow++
	}
	j.requests[name] = c
}

// checkStatus judges a status that has just arrived.
func (j *shopJudge) checkStatus(s rebalance.Status, asked time.Time) {
	e := j.during(asked, time.Now())
	if e.kind != calm || !isLagging(s) {
		j.lastInSync = time.Now()
	} else if j.lagReports++; asked.Sub(j.lastInSync) > *shopTimeout {
		j.failf("replicas stay out of sync", "%+v", s.Advice)
	}
	for what, details := range unexplained(s, e) {
		j.failf(fmt.Sprintf("%s, status reports %s", e.kind, what), "%+v", details)
	}
}

// isLagging reports whether replicas are out of sync. On a starved machine, they really are for a
// moment.
func isLagging(s rebalance.Status) bool {
	return slices.ContainsFunc(s.Buckets, func(b rebalance.BucketStatus) bool { return b.Map.OutOfSync > 0 })
}

// unexplained returns the parts of a status that are false, or that call for an operator.
func unexplained(s rebalance.Status, e episode) map[string]any {
	found := map[string]any{}
	note := func(isWrong bool, what string, details any) {
		if isWrong {
			found[what] = details
		}
	}
	for _, n := range s.Nodes {
		isAway := n.Node == e.node && e.kind != replacing && n.Problem != rebalance.NodeFull && n.Problem != rebalance.NodeDiskFailing
		note(n.Problem != "" && !isAway, "a node as "+string(n.Problem), n)
		for _, w := range s.Warnings {
			note(w.Node == n.Node && !isTrueOf(n, w.Kind), "a warning", w)
		}
	}
	for _, incident := range s.Incidents {
		note(incident.Refused != "" || e.kind == calm && incident.ToDo != "", "an incident", incident)
	}
	note(len(s.Contested) > 0, "contested nodes", s.Contested)
	note(e.kind == calm && len(s.Advice) > 0 && !isLagging(s), "advice", s.Advice)
	for _, b := range s.Buckets {
		if c := b.Comparison; c != nil {
			note(len(c.Differences)+len(c.Unreadable) > 0, "a finding in "+b.Name, *c)
		}
		note(len(b.Losses) > 0, "a loss in "+b.Name, b.Losses)
		note(b.Hold != "", "a hold on "+b.Name, b.Hold)
		note(b.Backup.Error != "", "a failed backup of "+b.Name, b.Backup)
		for _, held := range b.Held {
			note(e.kind == calm || held.Kind == rebalance.HeldConflict, "a held vbucket in "+b.Name, held)
		}
		// The old active is dead during a slow takeover. The requests show whether that hurts.
		note(b.Map.Lost > 0 || e.kind == calm && b.Map.Dead > 0, "an outage of "+b.Name, b.Map)
		if e.kind == calm {
			note(len(b.Problems) > 0, "problems in "+b.Name, b.Problems)
			note(len(b.Kept) > 0, "diverged copies in "+b.Name, b.Kept)
			note(b.Map.Short+b.Map.NotDurable > 0, "missing replicas in "+b.Name, b.Map)
		}
	}
	return found
}

// isTrueOf reports whether a warning is justified by the engine or the machine that the test runs
// on.
func isTrueOf(n rebalance.NodeStatus, warning cluster.WarningKind) bool {
	switch warning {
	case cluster.WarningEngine:
		return !strings.HasPrefix(n.Version, "8.")
	case cluster.WarningDisk:
		return n.Disk.Free != nil && *n.Disk.Free < n.Disk.Size/8
	case cluster.WarningMemory:
		return n.Machine != nil && n.Machine.AvailableBytes < n.Machine.MemoryBytes/5
	}
	return false
}

// damageWarnings are false even if they are about a node that is away.
var damageWarnings = []string{
	"copies_differ", "copy_unreadable", "doubtful_copies_promoted", "rebalance_failed", "rebalance_stuck",
	"node_fenced", "node_not_fenced", "guardrail_set", "clock_wrong", "record_disputed",
}

// explains reports whether a warning is about the episode's node, or comes from its agent.
func (e episode) explains(process, warning, line string) bool {
	if warning == "rebuild_waits" { // for the failover to end; it names no node
		return e.kind == crashing
	}
	return e.kind != calm && !slices.Contains(damageWarnings, warning) && regexp.MustCompile(`\b`+e.node+`\b`).MatchString(process+" "+line)
}

// checkLog judges the warnings and errors that a manager or an agent has logged since some time.
func (j *shopJudge) checkLog(name, log string, since time.Time) {
	for line := range strings.Lines(log) {
		var record struct {
			Time       time.Time
			Level, Msg string
		}
		if json.Unmarshal([]byte(line), &record) != nil {
			j.failf("unreadable log", "%s: %s", name, line)
		}
		if record.Level == "INFO" || record.Time.Before(since) {
			continue
		}
		switch e := j.during(record.Time, record.Time); {
		case e.explains(name, record.Msg, line):
		case *lifeFor == 0 && strings.Contains(line, "deadline exceeded") && !slices.Contains(damageWarnings, record.Msg):
			j.test.Logf("%s: %s", name, line) // a short run shares its machine, where requests really time out
		default:
			j.failf(fmt.Sprintf("%s, the log has %s", e.kind, record.Msg), "%s: %s", name, line)
		}
	}
}
