package nodeagent

import (
	"fmt"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// ownLoad keeps an agent without a manager away from an engine that it doesn't know. Its node may have moved to another engine and agent, and the
// address that this agent has for its engine may have followed. Managers only move a node once the old agent's session has expired.
type ownLoad struct {
	nodes *nodes
	led   func() bool

	mu sync.Mutex
	// known is the load of the bucket that the agent last connected to under a manager. unknown means that it has found another one since.
	known   string
	unknown bool
}

var errUnknownLoad = fmt.Errorf("the engine has restarted or been replaced while this agent had no manager: %w", mcbp.StatusTemporaryFailure)

// find is [nodes.find] for the replications of one bucket.
func (o *ownLoad) find(node string) (kv.Endpoint, bool) {
	endpoint, ok := o.nodes.find(node)
	endpoint.BeforeDCP = func(load string) error {
		led := o.led()
		o.mu.Lock()
		defer o.mu.Unlock()
		if node == o.nodes.own {
			if led {
				o.known = load
			}
			o.unknown = load != o.known
		}
		if o.unknown && !led { // also at producers, where a connection would replace the new agent's
			return errUnknownLoad
		}
		return nil
	}
	return endpoint, ok
}
