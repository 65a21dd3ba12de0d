package catalog

import (
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// AutomaticOrigin is the Who of automatic failovers and rebuilds.
const AutomaticOrigin = "automatic failover"

// FailoverKind says what has started a failover. The manager sets it itself, so it is more reliable
// than the request's field Who, in which callers can put any text.
type FailoverKind string

const (
	// RequestedFailover is a failover that an operator has asked for. It takes its nodes out of all
	// buckets, and they aren't added back automatically.
	RequestedFailover FailoverKind = "requested"
	// AutomaticFailover is a failover that the manager has started by itself. It skips any bucket
	// that can't be failed over safely. Such a bucket keeps its map, and waits for the nodes to
	// come back.
	AutomaticFailover FailoverKind = "automatic"
	// PartialFailover is a failover that Reconcile has started. Like an automatic failover, it
	// skips any bucket that can't be failed over safely.
	PartialFailover FailoverKind = "partial"
)

// Failover is the stored record of a failover in progress: the request, and what started it.
type Failover struct {
	cluster.FailoverRequest

	Kind FailoverKind `json:"kind,omitempty"`
}

// Requested returns the failover for a caller's request.
func Requested(request cluster.FailoverRequest) Failover { return Failover{request, RequestedFailover} }

// IsAutomatic reports whether the manager has started the failover by itself.
func (f Failover) IsAutomatic() bool { return f.Kind == AutomaticFailover }

// SkipsWaitingBuckets reports whether the failover skips the buckets that can't be failed over
// safely. Such buckets keep their maps, and wait for the failed-over nodes to come back.
func (f Failover) SkipsWaitingBuckets() bool { return f.IsAutomatic() || f.Kind == PartialFailover }
