package catalog

import (
	"slices"
	"time"
)

// A Fence says when a node's agent is known to stop the node's actives if the node is cut off. The
// zero value means never.
type Fence struct {
	Buckets []string `json:"buckets,omitempty"`
	// From is when the fence turns on by itself, at the planned end of a maintenance window.
	From time.Time `json:"from,omitzero"`
}

// Covers reports whether the fence is on in a bucket at a given time.
func (f Fence) Covers(bucket string, at time.Time) bool {
	return slices.Contains(f.Buckets, bucket) && !at.Before(f.From)
}
