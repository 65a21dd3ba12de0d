package nodes

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// When a node moves, its old address is often silent. That doesn't prove that the old engine has stopped, so two things limit the harm that it can
// do. Its replicas stop confirming its writes before the new engine gets clients. And if it is ever reached, its copies are set to dead.

// endOldStreams makes a worker that has just accepted an epoch end its streams from former engines, unless it has done so. Until then the worker
// doesn't count as prepared, and the janitor lets no clients use the vbuckets that it has copies of.
func (a *Workers) endOldStreams(ctx context.Context, bucket, node string, epoch uint64) error {
	before := a.members.Latest()
	old := before.OldStreams[bucket]
	if !slices.Contains(old.Consumers, node) {
		return nil
	}
	if _, remote := a.members.AgentOf(node); remote { // otherwise it might connect to the old addresses again
		if err := a.router.Remote.Call(ctx, node, wire.DirectoryRequest, "", a.members.Directory(), nil); err != nil {
			return err
		}
	}
	if _, err := a.Ask(ctx, 0, bucket, node, workercmd.EndStreams{Token: workercmd.Token{Epoch: epoch}, Producers: old.Producers}); err != nil {
		return err
	}
	return a.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		if !slices.Equal(doc.Members, before.Members) { // a node may have moved again
			return nil
		}
		old := doc.OldStreams[bucket]
		old.Consumers = lists.Exclude(old.Consumers, node)
		if doc.OldStreams = maps.Clone(doc.OldStreams); len(old.Consumers) > 0 {
			doc.OldStreams[bucket] = old
		} else {
			delete(doc.OldStreams, bucket)
		}
		return nil
	})
}

// demoteAt demotes a former engine over a connection from the manager. It returns nil once no engine at that address needs to be demoted.
func (f *Retirer) demoteAt(ctx context.Context, former catalog.FormerEngine) error {
	if slices.ContainsFunc(f.members.All(), func(n cluster.Node) bool { return n.Addr == former.Addr }) {
		return nil
	}
	trial := cluster.Node{Name: former.Node + "@former:" + former.Addr, Addr: former.Addr, SystemPort: former.SystemPort}
	if runs, err := f.listens(ctx, trial.SystemAddr()); !runs {
		return err // an engine that starts later lets no clients in
	}
	defer f.members.Try(trial, former.Node)()
	defer f.hangUp(trial.Name)
	err := f.demote(ctx, trial.Name, former.Node)
	switch {
	case slices.ContainsFunc(f.members.Latest().FormerAgents, func(a catalog.FormerAgent) bool { return a.Node == former.Node }):
		return errors.New("only the old agent may be able to log in")
	case errors.As(err, new(*kv.ConnectError)) && !kv.MayReturn(err):
		return nil // something that refuses our login has the address now
	}
	return err
}

// demote sets all active copies to dead if the engine that is reached under the name trial is a former engine: one that this cluster has used, and
// that no member has now. If it is not, demote returns nil too.
func (f *Retirer) demote(ctx context.Context, trial, node string) error {
	ctx, cancel := context.WithTimeout(ctx, f.limits.Query)
	defer cancel()
	list, err := publish.ReadList(ctx, f.send, trial)
	if err != nil || list.Engine == "" || len(list.NodesExt) == 0 || f.engines.foreign(node, list.Identity) != nil {
		return err
	}
	member, _ := f.members.Get(node) // it has no name if it was removed
	docs, err := f.buckets.List(ctx)
	for _, doc := range docs {
		// This also identifies the member's engine, which both addresses may lead to.
		if err := f.guard.Pass(ctx, demote, doc.Name, member.Name); err != nil {
			return err
		}
		if len(f.engines.NamesOf(list.Engine)) > 0 {
			return nil
		}
		all := enginecmd.Demote{VBuckets: lostOf(doc, func(uint16) bool { return true })}
		active, failed := enginecmd.Ask(ctx, f.send, 0, trial, doc.Name, all)
		if len(active) > 0 {
			f.log.With("part", "janitor", "bucket", doc.Name).Warn("former_engine_demoted", "node", node, "vbuckets", len(active), "err", failed)
		}
		if !engineconn.WithoutBucket(failed) {
			err = errors.Join(err, failed)
		}
	}
	return err
}
