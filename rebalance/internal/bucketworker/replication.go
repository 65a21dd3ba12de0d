package bucketworker

import (
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// replicationOf returns the producer of one copy, or why it has none. conn is the connection that carries the vbucket.
func replicationOf(status dcp.Status, vb uint16, conn int) workercmd.Replication {
	r := workercmd.Replication{Wanted: status.Desired[vb]}
	for _, link := range status.Links {
		if slices.Contains(link.Streams, vb) {
			r.Producer = link.Producer
			return r
		}
	}
	if seqno, held := status.Held[vb]; held {
		r.Problem = fmt.Sprintf("it would be rolled back to seqno %d", seqno)
	}
	r.RetryAt = status.KeptApart[vb]
	for _, link := range status.Links {
		if r.Problem != "" || r.Wanted == "" || link.Producer != r.Wanted || link.Conn != conn {
			continue
		}
		if link.LastError != nil {
			r.Problem = link.LastError.Error()
		} else if link.State != "up" {
			r.Problem = "the replication is " + link.State
		}
		if r.RetryAt.IsZero() {
			r.RetryAt = link.RetryAt
		}
	}
	return r
}
