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
	// Refused means that we lack the privilege to read the list, and so to change it.
	Refused bool `json:"-"`
}

// ReadList returns the list on an engine, an empty one if it has none. A caller that goes on to
// change it must hold the node's lock in Locks.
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

// provisionalRevision is the revision of the list of nodes that [List.Introduce] sends to an engine
// that has none, only to store the engine's [Identity] with it. It is the lowest revision that
// engines accept, and all regular lists have higher ones.
const provisionalRevision = 1

// IsPublished reports whether the engine has received a regular list of nodes, which shows that it
// has been in use. The placeholder list that [List.Introduce] sends doesn't count.
func (l *List) IsPublished() bool {
	return len(l.NodesExt) > 0 && (l.Epoch != firstGeneration || l.Revision != provisionalRevision)
}

// Introduce marks the engine as part of a cluster, by storing the given [Identity] on it. An engine
// that already has its own UUID keeps it. Introduce reports whether the engine had none, and so was
// given the UUID from the identity.
//
// Engines can only store an identity as part of their list of nodes, and an empty list crashes some
// SDKs. So if the engine has no regular list yet, Introduce gets the cluster's list from the given
// function, and sends that along.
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

// replace overwrites the engine's list of nodes, which l describes, with a new list. The cluster
// and engine identity in l is carried over. If the engine's list was built from a more recent state
// of the store than the new one, replace does nothing.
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
		// The list is unchanged, so don't send it. The exception is an empty engine UUID: the
		// caller may have just cleared the identity in l, and only sending the list clears it on
		// the engine.
		case l.Engine != "":
			return nil
		}
	}
	return list.set(ctx, list)
}
