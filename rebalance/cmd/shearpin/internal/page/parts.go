package page

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file posts the JSON payloads of the server-sent events that update the web page. They are
// only read by the page's own scripts, which always come from the same release.

// failure is sent to the page instead of the usual payload if the data could not be fetched.
type failure struct {
	Error string `json:"error"`
}

func failed(ctx context.Context, err error) failure {
	return failure{cmp.Or(context.Cause(ctx), err).Error()}
}

func (l *Live) postTree(ctx context.Context, b *board) {
	tree, err := l.source.Tree(ctx)
	if err != nil {
		b.post(slot{event: "tree"}, failed(ctx, err))
		return
	}
	b.post(slot{event: "tree"}, tree)
}

// postStatus refreshes the parts of the web page whose data the manager can supply without
// contacting any node.
func (l *Live) postStatus(ctx context.Context, b *board, log *notableEvents, broken []cluster.ReplicationRecord) {
	b.post(slot{event: "moves"}, l.Recent.timeline(time.Now()))
	b.post(slot{event: "history"}, l.History.graphs(time.Now()))
	b.post(slot{event: "crashes"}, l.Recent.lastCrashes())
	if events, err := l.source.EventLog(ctx, log.last); err == nil { // otherwise the status fails too, and says why
		b.post(slot{event: "events"}, log.add(events))
	}
	status, err := l.source.Status(ctx)
	if err != nil {
		b.post(slot{event: "status"}, failed(ctx, err))
		return
	}
	shown, buckets := overviewOf(status, broken), map[string]bool{}
	for _, bucket := range status.Buckets {
		if chains, err := l.source.Map(ctx, bucket.Name); err == nil { // otherwise the bucket has just been deleted
			buckets[bucket.Name] = true
			b.post(slot{"map", bucket.Name}, gridOf(status.Status, bucket, chains))
			shown.exemplifyOutage(bucket.Name, chains)
		}
	}
	b.keep(buckets)
	b.post(slot{event: "status"}, shown)
}

// overview is the cluster's status as the page receives it. It adds a report of the problems that
// the status reveals. It leaves out the status's lists that can have an entry for every vbucket.
type overview struct {
	client.Status
	Trouble trouble.Report `json:"trouble"`
}

func overviewOf(s client.Status, broken []cluster.ReplicationRecord) overview {
	o := overview{s, trouble.ReportOf(s, broken)}
	o.Members = trouble.WorstFirst(s.Members, s.Nodes)
	o.Unsafe, o.Buckets = nil, slices.Clone(s.Buckets)
	for i := range o.Buckets {
		b := &o.Buckets[i]
		b.Held = nil
		b.Kept = nil
		b.Losses = nil
		b.Problems, b.ProblemDetails = nil, nil
	}
	return o
}

// exemplifyOutage gives an outage that has no example yet the bucket's first offline vbucket.
func (o *overview) exemplifyOutage(bucket string, chains vbmap.Map) {
	for i, f := range o.Trouble.Findings {
		if f.Kind != cluster.ProblemOutage || f.Example != nil {
			continue
		}
		if vb := slices.IndexFunc(chains, func(c vbmap.Chain) bool { return slices.Contains(f.Nodes, c.Active()) }); vb >= 0 {
			o.Trouble.Findings[i].Bucket, o.Trouble.Findings[i].Example = bucket, new(uint16(vb))
		}
	}
}

// brokenLinks detects broken replications, so that the page can show them promptly. A replication
// that is down counts as broken if it has failed, or if it was down in the previous poll too.
//
// The cluster's status reports broken replications too, but only after the next janitor run. That
// may be a minute away, and during a maintenance window the janitor doesn't run periodically.
type brokenLinks struct {
	notUp  map[dcp.Replication]bool
	broken atomic.Pointer[[]cluster.ReplicationRecord]
}

// update recomputes the list of broken replications from the latest poll of all replications. It
// must not be called concurrently.
func (l *brokenLinks) update(records []cluster.ReplicationRecord) {
	var broken []cluster.ReplicationRecord
	notUp := map[dcp.Replication]bool{}
	for _, r := range records {
		if r.Err != nil || r.Status.State == "up" || r.Status.State == "stopping" { // the status already reports agents that don't answer
			continue
		}
		link := dcp.Replication{Bucket: r.Bucket, Producer: r.Status.Producer, Consumer: r.Consumer, Conn: r.Status.Conn}
		notUp[link] = true
		if l.notUp[link] || r.Status.LastError != nil {
			broken = append(broken, r)
		}
	}
	l.notUp = notUp
	l.broken.Store(&broken)
}

func (l *brokenLinks) latest() []cluster.ReplicationRecord {
	if broken := l.broken.Load(); broken != nil {
		return *broken
	}
	return nil
}

// grid is a compact encoding of a vbucket map.
type grid struct {
	Bucket string   `json:"bucket"`
	Nodes  []string `json:"nodes"`
	// Copies holds Width entries for each vbucket, the active first. Each entry is an index into
	// Nodes, or -1 for a missing copy.
	Width  int   `json:"width"`
	Copies []int `json:"copies"`
	// Held are the vbuckets that the janitor leaves to an operator.
	Held []uint16 `json:"held"`
	// NoActive counts the vbuckets without an active that serves clients.
	NoActive int `json:"no_active,omitempty"`
}

func gridOf(s cluster.Status, bucket cluster.BucketStatus, chains vbmap.Map) grid {
	g := grid{Bucket: bucket.Name, Nodes: []string{}, Width: 1, Held: []uint16{}}
	g.NoActive = bucket.Map.Lost + problems.Unreachable(s, bucket)
	for _, chain := range chains {
		g.Width = max(g.Width, len(chain))
	}
	g.Copies = slices.Repeat([]int{-1}, g.Width*len(chains))
	places := map[string]int{}
	for vb, chain := range chains {
		for i, node := range chain {
			if node == vbmap.Undefined {
				continue
			}
			place, known := places[node]
			if !known {
				place = len(g.Nodes)
				places[node] = len(g.Nodes)
				g.Nodes = append(g.Nodes, node)
			}
			g.Copies[vb*g.Width+i] = place
		}
	}
	for _, held := range bucket.Held {
		if !problems.IsTemporary(held.Kind) {
			g.Held = append(g.Held, held.VB)
		}
	}
	return g
}

// tail returns the last n elements of all.
func tail[T any](all []T, n int) []T { return all[max(0, len(all)-n):] }
