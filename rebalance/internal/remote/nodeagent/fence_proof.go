package nodeagent

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A prover collects the evidence for the [round]s of an agent that has lost the leader. It keeps
// its connections from one round to the next, because a login is expensive for an engine.
type prover struct {
	fence *fence
	// engines has a connection to each node's engine, also to the own.
	engines map[string]*engineLink
	// received is the last result of [prover.readReplications].
	received map[string]string
	// known has the version of the own engine's map of each bucket, as it was last read.
	known map[string]store.Version
}

func newProver(f *fence) *prover {
	return &prover{fence: f, engines: map[string]*engineLink{}, known: map[string]store.Version{}}
}

// reset closes the connections, and forgets what has been read over them.
func (p *prover) reset() {
	for _, link := range p.engines {
		link.close()
	}
	*p = *newProver(p.fence)
}

// gather asks all nodes at once. It returns what they have shown, and by bucket the maps that are
// newer than the own engine's.
func (p *prover) gather(ctx context.Context, order wire.Arm, timeout time.Duration) (r round, newer map[string][]publish.Published) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	h := p.fence.host
	others := slices.DeleteFunc(slices.Clone(order.Nodes), func(n wire.DirectoryNode) bool { return n.Name == h.Node })
	shown, found := make([]evidence, len(others)), make([]map[string]publish.Published, len(others))
	var asking task.Group
	for i, n := range others {
		link := p.link(n.Name, h.Endpoint(n.Name, n.Addr))
		asking.Go(func() { found[i], shown[i].isEngineGone = link.newerMaps(ctx, order.Buckets, p.known) })
		asking.Go(func() { shown[i].agent = h.askToReach(ctx, n, timeout*2/3) })
	}
	asking.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, min(timeout*2/3, probeTimeout)) // as for the other agents
		defer cancel()
		err := greet(ctx, h.Own())
		r.isEngineSilent = err != nil && meansGone(err)
	})
	before := p.received
	p.received = p.readReplications(ctx, order.Buckets)
	asking.Wait()

	newer = map[string][]publish.Published{}
	for i, n := range others {
		shown[i].replicates = slices.ContainsFunc(order.Buckets, func(bucket string) bool {
			name := dcp.ConnectionName(h.Node, n.Name, bucket, 0)
			return before[name] != "" && p.received[name] != "" && before[name] != p.received[name]
		})
		for bucket, published := range found[i] {
			newer[bucket] = append(newer[bucket], published)
		}
	}
	r.others = shown
	return r, newer
}

func (p *prover) link(node string, endpoint kv.Endpoint) *engineLink {
	if p.engines[node] == nil {
		p.engines[node] = &engineLink{}
	}
	p.engines[node].endpoint = &endpoint
	return p.engines[node]
}

// readReplications returns [kv.Client.DCPLastReceived] for the own engine. A bucket that can't be
// read is left out, and so proves nothing.
func (p *prover) readReplications(ctx context.Context, buckets []string) map[string]string {
	all, own := map[string]string{}, p.link(p.fence.host.Node, p.fence.host.Own())
	_ = own.inEach(ctx, buckets, func(_ string, engine *kv.Client) error {
		received, err := engine.DCPLastReceived(ctx)
		maps.Copy(all, received)
		return err
	})
	return all
}

// isReplaced reports whether one of the maps from [prover.gather] gives away a copy that is still
// active on the own engine.
func (p *prover) isReplaced(ctx context.Context, nodes []wire.DirectoryNode, newer map[string][]publish.Published) bool {
	// An engine that can't be read can't be fenced either, and the next round tries again.
	own, _ := engineconn.Each(slices.Collect(maps.Keys(newer)), func(bucket string) (w witness, err error) {
		err = p.fence.onEngine(ctx, bucket, func(ctx context.Context, at enginecmd.Engine, _ string) error {
			w, err = readWitness(ctx, at, bucket)
			return err
		})
		return w, err
	})
	isReplaced := false
	for bucket, w := range own {
		p.known[bucket] = w.published.Version()
		isReplaced = isReplaced || slices.ContainsFunc(newer[bucket], func(other publish.Published) bool {
			return givesAway(p.fence.host.Node, nodes, w, other)
		})
	}
	return isReplaced
}

// engineLink is a connection to an engine that is opened again when it has broken.
type engineLink struct {
	endpoint *kv.Endpoint
	client   *kv.Client
}

func (l *engineLink) close() {
	if l.client != nil {
		_ = l.client.Close()
		l.client = nil
	}
}

// inEach calls do with each of the buckets selected, and skips those for which the engine refuses a
// request. It only returns an error of the connection.
func (l *engineLink) inEach(ctx context.Context, buckets []string, do func(bucket string, engine *kv.Client) error) (err error) {
	if l.client == nil || l.client.Err() != nil {
		l.close()
		if l.client, err = kv.Connect(ctx, *l.endpoint, ""); err != nil {
			return err
		}
	}
	for _, bucket := range buckets {
		if err = l.client.SelectBucket(ctx, bucket); err == nil {
			err = do(bucket, l.client)
		}
		if err != nil && !errors.As(err, new(mcbp.Status)) {
			l.close()
			return err
		}
	}
	return nil
}

// newerMaps returns those of the engine's maps that are newer than the known versions.
func (l *engineLink) newerMaps(
	ctx context.Context, buckets []string, known map[string]store.Version,
) (newer map[string]publish.Published, isGone bool) {
	newer = map[string]publish.Published{}
	err := l.inEach(ctx, buckets, func(bucket string, engine *kv.Client) error {
		text, err := engine.NewerClusterConfig(ctx, int64(known[bucket].Generation), int64(known[bucket].Revision))
		if published := publish.Parse(text, bucket); isFromManager(published) {
			newer[bucket] = published
		}
		return err
	})
	if failed, ok := errors.AsType[*kv.ConnectError](err); ok {
		// A slow login is an answer too. And a name server that denies all names shows no cut.
		return newer, failed.Step != kv.StepSASL && !errors.As(err, new(*net.DNSError)) && meansGone(err)
	}
	return newer, err != nil
}
