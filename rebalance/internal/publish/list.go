package publish

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"reflect"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
)

// Identity records which cluster a KV engine belongs to. The engine keeps it with its list of nodes
// until it restarts. Other cluster managers also publish ClusterUUID and ClusterName.
type Identity struct {
	ClusterUUID string `json:"clusterUUID,omitempty"`
	ClusterName string `json:"clusterName,omitempty"`
	// Engine identifies the engine itself. If it is the same at two addresses, they lead to the
	// same engine.
	Engine string `json:"engineUUID,omitempty"`
	// CapabilitiesVersion is set if Couchbase Server's manager, ns_server, runs the engine. No
	// other manager publishes it. Unlike ClusterUUID, it is also published by old versions of
	// ns_server.
	CapabilitiesVersion [2]int `json:"clusterCapabilitiesVer,omitzero"`
}

// IsCouchbaseServer reports whether Couchbase Server's own manager, ns_server, runs the engine.
func (i Identity) IsCouchbaseServer() bool { return i.CapabilitiesVersion != [2]int{} }

// List is the list of nodes on an engine.
type List struct {
	Identity
	nodeListJSON
	node string
	send enginecmd.Send
	// Refused means that the engine doesn't let us read its list of nodes. We can't change the list
	// either in that case.
	Refused bool `json:"-"`
}

// ReadList returns the list of cluster nodes that an engine gives to its clients, or an empty list
// if the engine has none. A caller that goes on to change the list must hold the node's lock in
// Locks.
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

// provisionalRevision marks a list of nodes as the placeholder that [List.Introduce] sends to a new
// engine. It is the lowest revision that engines accept, so any published list supersedes the
// placeholder.
const provisionalRevision = 1

// IsPublished reports whether a manager has published a list of nodes to the engine, which means
// that the engine has been in use. The placeholder list that [List.Introduce] sends doesn't count.
func (l *List) IsPublished() bool {
	return len(l.NodesExt) > 0 && (l.Epoch != firstGeneration || l.Revision != provisionalRevision)
}

// Introduce marks the engine as part of a cluster, by storing the given [Identity] on it. An
// existing engine UUID ([Identity].Engine) is never replaced. Introduce reports whether it has
// assigned a new one.
//
// Engines can only store an identity as part of their list of nodes, and an empty list crashes some
// SDKs. So if no list has been published to the engine yet, Introduce sends a placeholder, with the
// nodes that the given function returns.
func (l *List) Introduce(ctx context.Context, as Identity, current func(context.Context) ([]byte, error)) (given bool, err error) {
	if l.Engine != "" && l.ClusterUUID == as.ClusterUUID && l.ClusterName == as.ClusterName && len(l.NodesExt) > 0 {
		return false, nil
	}
	if !l.IsPublished() {
		text, err := current(ctx)
		if err != nil {
			return false, err
		}
		var list nodeListJSON
		if err := json.Unmarshal(text, &list); err != nil {
			return false, err
		}
		l.NodesExt, l.Partial = list.NodesExt, true
		if l.Revision == 0 {
			l.Epoch, l.Revision = firstGeneration, provisionalRevision
		}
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

// replace sends the engine a new list of nodes in place of l, preserving the engine's [Identity].
// It does nothing if l is more recent than the new list.
func (l *List) replace(ctx context.Context, generation int64, ready config) error {
	list := List{Identity: l.Identity, node: l.node, send: l.send}
	if err := json.Unmarshal(ready.config, &list.nodeListJSON); err != nil {
		return err
	}
	list.Epoch = generation
	list.Standalone = l.Standalone
	list.Stored = ready.stored
	list.Partial = ready.partial
	if l.Epoch > list.Epoch || (l.Epoch == list.Epoch && cmp.Or(l.Stored, l.Revision) > list.Stored) {
		return nil
	}
	if l.Epoch == list.Epoch && l.Revision >= list.Revision { // an earlier manager may have counted further
		list.Revision = l.Revision
		switch {
		case !reflect.DeepEqual(l.NodesExt, list.NodesExt) || l.Partial != list.Partial:
			list.Revision++
		// The nodes are unchanged, so skip the write, unless the list has no [Identity]. The caller
		// may have just removed the identity, and that removal must reach the engine.
		case l.Engine != "":
			return nil
		}
	}
	return list.set(ctx, list)
}
