package publish

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
)

// Identity says which cluster a KV engine belongs to. The engine keeps it with its list of nodes until it restarts. The two fields of the
// cluster are also published by other cluster managers.
type Identity struct {
	ClusterUUID string `json:"clusterUUID,omitempty"`
	ClusterName string `json:"clusterName,omitempty"`
	// Engine identifies the engine itself. If it is the same at two addresses, they lead to the same engine.
	Engine string `json:"engineUUID,omitempty"`
}

// List is the list of nodes on an engine.
type List struct {
	Identity
	nodeListJSON
	node string
	send enginecmd.Send
	// Refused means that we lack the privilege to read the list, and so to change it.
	Refused bool `json:"-"`
}

// ReadList returns the list on an engine, an empty one if it has none. A caller that goes on to change it must hold the node's lock in Locks.
func ReadList(ctx context.Context, send enginecmd.Send, node string) (list List, err error) {
	list.node, list.send = node, send
	published, err := enginecmd.Ask(ctx, send, 0, node, NodeList, enginecmd.ReadMap{})
	switch {
	case errors.Is(err, mcbp.StatusKeyNotFound):
		return list, nil
	case errors.Is(err, mcbp.StatusNoAccess), errors.Is(err, mcbp.StatusUnknownCommand):
		list.Refused = true
		return list, nil
	case err != nil:
		return list, err
	}
	_ = json.Unmarshal(published, &list) // if it can't be parsed, it has no identity
	return list, nil
}

// Introduce makes the engine part of a cluster. The engine keeps its own UUID, or gets the given one if it has none. If it has no list yet,
// it gets an empty one, which clients ignore until the publisher sends the real one.
func (l *List) Introduce(ctx context.Context, as Identity) (given bool, err error) {
	if l.Engine != "" && l.ClusterUUID == as.ClusterUUID && l.ClusterName == as.ClusterName {
		return false, nil
	}
	if l.Revision == 0 { // engines accept no revision below 1, and the real list will be newer
		l.nodeListJSON = nodeListJSON{Epoch: firstGeneration, Revision: 1, NodesExt: []configNodeExt{}}
	}
	if l.Engine != "" {
		as.Engine = l.Engine
	} else {
		given = true
	}
	l.Identity = as
	return given, l.set(ctx, l)
}

// ClearIdentity removes the identity, so that another cluster can use the engine.
func (l *List) ClearIdentity(ctx context.Context) error { return l.set(ctx, l.nodeListJSON) }

func (l *List) set(ctx context.Context, content any) error {
	config, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return enginecmd.Exec(ctx, l.send, 0, l.node, NodeList, enginecmd.Publish{Epoch: l.Epoch, Revision: l.Revision, Config: config})
}

// replace sends a newer list and keeps the identity.
func (l *List) replace(ctx context.Context, generation int64, ready config) error {
	list := List{Identity: l.Identity, node: l.node, send: l.send}
	if err := json.Unmarshal(ready.config, &list.nodeListJSON); err != nil {
		return err
	}
	list.Epoch, list.Standalone = generation, l.Standalone
	if l.Epoch > list.Epoch || l.Epoch == list.Epoch && l.Revision > list.Revision {
		return nil
	}
	return list.set(ctx, list)
}
