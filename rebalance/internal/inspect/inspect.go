// Package inspect shows the state of a cluster: status, explanations, metrics and the event log. It
// has read-only access.
package inspect

import (
	"context"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/clientcheck"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Parts are the sources that an [Inspector] reads.
type Parts struct {
	System            *actors.System
	Events            *actors.Bus[cluster.Event]
	ReplicationEvents *actors.Bus[dcp.Event]

	Members interface {
		Read(ctx context.Context) (doc *catalog.ClusterDocument, revision uint64, err error)
		Latest() *catalog.ClusterDocument
		Get(name string) (cluster.Node, bool)
		ByMembership() (active, failedOver []cluster.Node)
		Active() []cluster.Node
		FailedOver() []cluster.Node
		TargetNodes(keep []string) ([]cluster.Node, error)
	}
	Buckets interface {
		Get(ctx context.Context, bucket string) (store.BucketDoc, error)
		List(ctx context.Context) ([]store.BucketDoc, error)
	}
	Maintenance interface {
		Now() *cluster.Maintenance
		On() bool
	}
	// BucketConfig returns the stored settings of a bucket.
	BucketConfig func(ctx context.Context, bucket string) (nodes.StoredConfig, error)

	Workers interface {
		Query(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error)
		Replication(ctx context.Context, limit time.Duration, bucket, node string, vb uint16) (workercmd.Replication, error)
	}
	Guard interface {
		Problem(p nodes.Purpose, bucket, node string) error
	}
	Health interface {
		Node(name string) health.Node
		Documents(node, bucket string) *uint64
		Memory(node, bucket string) health.Memory
		Unpersisted(node, bucket string) (age time.Duration, isKnown bool)
	}
	// ClientCheck returns the result of the latest check that new clients can use the nodes.
	ClientCheck func() clientcheck.Report
	// Engines sends commands to the engines. This package only sends commands that change nothing.
	Engines      enginecmd.Send
	Identity     func() cluster.ClusterIdentity
	NodeStatuses func() []cluster.NodeStatus
	// AgentAnswers reports whether the agent address that is configured for node actually leads to
	// the agent of other. It helps to detect mixed-up addresses.
	AgentAnswers func(other, node string) bool
	UsersBehind  func() map[string]string
	// Fenced lists, by bucket, the nodes whose agents report a fence.
	Fenced func() map[string][]string
	// Differences lists the engines whose settings for a bucket differ from those in the store.
	Differences func(config cluster.BucketConfig, servers []string) []cluster.HealthProblem
	// Erasures are the flushes and deletions that some nodes have yet to carry out.
	Erasures func() []store.Erasure
	// UnknownBuckets lists the buckets that the nodes have and the store lacks.
	UnknownBuckets func(context.Context) ([]cluster.UnknownBucket, error)
	// LimitsOf returns the warnings that are due to a bucket's number of vbuckets or replicas.
	LimitsOf func(store.BucketDoc) []string

	Orchestrator interface {
		HasAddedBack(ctx context.Context, doc store.BucketDoc) bool
	}
	Reports interface {
		Last(ctx context.Context) (*cluster.Report, error)
		All(ctx context.Context) ([]cluster.Report, error)
	}
	AutoFailover interface {
		Status() cluster.AutoFailover
		Incidents() []cluster.Incident
		Returns() []cluster.Return
		Failbacks() []string
		Stopping() []string
	}
	Snapshot func() orchestrator.View
	// Contested are the members whose standalone buckets can't be taken over.
	Contested func() []cluster.ContestedMember
	Safety    func(ctx context.Context, doc store.BucketDoc, up func(node string) bool) (insync.Safety, error)
	Findings  interface {
		Of(ctx context.Context, doc store.BucketDoc) (findings.Bucket, error)
	}
	// Comparison returns the results of the background comparison.
	Comparison func(ctx context.Context, doc store.BucketDoc) (*cluster.Comparison, error)
	// FailingCompactions is [compaction.Compactor.Failing].
	FailingCompactions func(bucket string) []compaction.Failure
	// FailoverLosses returns the changes that a failover would lose.
	FailoverLosses func(ctx context.Context, docs []store.BucketDoc, nodes []string) (*cluster.UnsafeFailover, error)
}

// Inspector reports the state of a cluster.
type Inspector struct {
	Parts
	Forecaster *planner.Forecaster
	Meter      *meter
	Log        *eventLog
}

// New returns an inspector. events is the number of recent events that its log retains.
func New(p Parts, events int) *Inspector {
	in := &Inspector{Parts: p, Forecaster: planner.NewForecaster(p.System), Log: newEventLog(events)}
	in.Meter = newMeter(in.collectGauges)
	return in
}

// observer is a process that keeps the event log and the metrics subscribed to events for as long
// as it runs. The events don't go through its mailbox: they are recorded right when they are
// published, so none is lost and nothing waits. The process is not supervised, and cannot make
// anything fail.
type observer struct{ actors.Base }

// Observe starts to record the cluster's events.
func (in *Inspector) Observe(ctx context.Context) error {
	pid, err := in.System.Start(ctx, &observer{}, actors.WithKind("observer"))
	if err != nil {
		return err
	}
	in.Events.Forward(pid, func(event cluster.Event) any {
		for _, entry := range logEntries(event) {
			in.Log.add(entry)
		}
		in.Meter.event(event)
		return nil
	})
	in.ReplicationEvents.Forward(pid, func(event dcp.Event) any {
		for _, entry := range loggedReplication(event) {
			in.Log.add(entry)
		}
		return nil
	})
	return nil
}
