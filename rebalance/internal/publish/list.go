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
	// CapabilitiesVersion is only published by ns_server, also by versions that publish no UUID.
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

// provisionalRevision marks a list that was only sent to carry an identity. Engines accept no lower
// revision, and the publisher's lists have higher ones.
const provisionalRevision = 1

// IsPublished reports whether the engine has been sent a real list of nodes, rather than just the
// provisional list that carries its identity. If so, the engine has been in use.
func (l *List) IsPublished() bool {
	return len(l.NodesExt) > 0 && (l.Epoch != firstGeneration || l.Revision != provisionalRevision)
}

// Introduce makes the engine part of a cluster. The engine keeps its own UUID, or gets as.Engine if
// it has none. An identity can only be stored with a list of nodes, and an empty list crashes some
// SDKs, so an engine without a list is sent the list that the function in the argument current
// returns.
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

// replace sends a list and keeps the identity, unless the engine has a list from a newer store.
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
		// The engine's list is up to date, so there is nothing to send. But if the list has no
		// identity, it is sent anyway: the caller may have just cleared the identity, and the
		// engine has to get that change.
		case l.Engine != "":
			return nil
		}
	}
	return list.set(ctx, list)
}
