package catalog

import (
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// AutomaticOrigin is the Who of automatic failovers and rebuilds. The text must not change, because
// release 0.8 recognises automatic failovers by it.
const AutomaticOrigin = "automatic failover"

// FailoverKind says what has started a failover. Unlike Who, callers can't set it.
type FailoverKind string

const (
	// RequestedFailover fails its nodes over in all buckets. The nodes aren't added back
	// automatically.
	RequestedFailover FailoverKind = "requested"
	// AutomaticFailover skips the buckets that wait for its nodes.
	AutomaticFailover FailoverKind = "automatic"
	// PartialFailover comes from Reconcile. Like an automatic failover, it skips the buckets that
	// have to wait for its nodes. A manager of release 0.9 resumes it as if it were a
	// RequestedFailover, and refuses it if that would lose data.
	PartialFailover FailoverKind = "partial"
)

// Failover is a failover as it is carried out and stored.
type Failover struct {
	cluster.FailoverRequest

	// Kind is empty if a release before 0.9 has written the record.
	Kind FailoverKind `json:"kind,omitempty"`
}

// Requested returns the failover for a caller's request.
func Requested(request cluster.FailoverRequest) Failover { return Failover{request, RequestedFailover} }

// IsAutomatic reports whether the manager has started the failover by itself.
func (f Failover) IsAutomatic() bool {
	return f.Kind == AutomaticFailover || (f.Kind == "" && f.Who == AutomaticOrigin)
}

// SkipsWaitingBuckets reports whether the failover leaves alone the buckets that wait for its
// nodes.
func (f Failover) SkipsWaitingBuckets() bool { return f.IsAutomatic() || f.Kind == PartialFailover }
