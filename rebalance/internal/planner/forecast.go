package planner

import (
	"context"
	"hash/maphash"
	"log/slog"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Forecaster predicts how many vbuckets a rebalance would move. Computing the target map can take
// seconds for very large buckets, so a separate process does it. Document counts are not used: they
// affect which node gets which vbucket, but not how many move.
type Forecaster struct {
	system *actors.System

	mu sync.Mutex
	// forecasts has the latest forecast for each bucket.
	forecasts map[string]*forecast
}

// forecast is the number of moves for one map and one set of nodes.
type forecast struct {
	doc   store.BucketDoc
	nodes []cluster.Node
	// basis is a hash of the forecast's inputs, from [basisOf]. The forecast is reused as long as
	// that hash stays the same.
	basis uint64
	// done is closed once moves is set. moves is 0 if no target map can be computed.
	done  chan struct{}
	moves int
}

// NewForecaster returns a Forecaster for a process in the given system.
func NewForecaster(system *actors.System) *Forecaster {
	return &Forecaster{system: system, forecasts: map[string]*forecast{}}
}

// Moves returns how many vbuckets must move to spread a bucket over nodes. known is false if ctx
// ends before the forecast is ready.
func (fc *Forecaster) Moves(ctx context.Context, doc store.BucketDoc, nodes []cluster.Node) (n int, known bool) {
	f := fc.forecast(doc, nodes)
	select {
	case <-f.done:
		return f.moves, true
	case <-ctx.Done():
		return 0, false
	}
}

func (fc *Forecaster) forecast(doc store.BucketDoc, nodes []cluster.Node) *forecast {
	basis := basisOf(doc, nodes)
	fc.mu.Lock()
	defer fc.mu.Unlock()
	if f := fc.forecasts[doc.Name]; f != nil && f.basis == basis {
		return f
	}
	f := &forecast{doc: doc, nodes: nodes, basis: basis, done: make(chan struct{})}
	fc.forecasts[doc.Name] = f
	fc.system.Whereis(ForecasterName).Cast(f)
	return f
}

// Keep drops the forecasts of all buckets that are not in docs.
func (fc *Forecaster) Keep(docs []store.BucketDoc) {
	present := map[string]*forecast{}
	fc.mu.Lock()
	defer fc.mu.Unlock()
	for _, doc := range docs {
		if f := fc.forecasts[doc.Name]; f != nil {
			present[doc.Name] = f
		}
	}
	fc.forecasts = present
}

var basisSeed = maphash.MakeSeed()

// basisOf returns a hash of the inputs of a forecast: the bucket's identity, replica count and map,
// and the nodes.
func basisOf(doc store.BucketDoc, nodes []cluster.Node) uint64 {
	var hash maphash.Hash
	hash.SetSeed(basisSeed)
	maphash.WriteComparable(&hash, [2]string{doc.Name, doc.UUID})
	maphash.WriteComparable(&hash, doc.Replicas)
	for _, node := range nodes {
		node.Addr = ""
		maphash.WriteComparable(&hash, node)
	}
	for vb, chain := range doc.Map {
		for _, name := range chain {
			maphash.WriteComparable(&hash, name)
		}
		maphash.WriteComparable(&hash, vb)
	}
	return hash.Sum64()
}

// ForecasterName is the name of the [ForecastProcess].
const ForecasterName = "outlook"

// ForecastProcess computes forecasts one at a time.
type ForecastProcess struct {
	actors.Base
	*Forecaster
	Planner *Planner
	Log     *slog.Logger
	queue   []*forecast
	busy    bool
}

type forecastMade struct{}

// Init drops all forecasts, because an earlier process may have died before it completed them.
func (p *ForecastProcess) Init(*actors.Context) error {
	p.Keep(nil)
	return nil
}

// HandleCast queues a forecast.
func (p *ForecastProcess) HandleCast(c *actors.Context, msg any) error {
	f, ok := msg.(*forecast)
	if !ok {
		return p.Base.HandleCast(c, msg)
	}
	p.queue = append(p.queue, f)
	p.next(c)
	return nil
}

// HandleInfo starts the next forecast.
func (p *ForecastProcess) HandleInfo(c *actors.Context, msg any) error {
	if _, ok := msg.(forecastMade); !ok {
		return p.Base.HandleInfo(c, msg)
	}
	p.busy = false
	p.next(c)
	return nil
}

func (p *ForecastProcess) next(c *actors.Context) {
	if p.busy || len(p.queue) == 0 {
		return
	}
	f := p.queue[0]
	p.queue, p.busy = p.queue[1:], true
	c.Go(func(ctx context.Context) any {
		defer close(f.done)
		if !p.isNeeded(f) {
			return forecastMade{}
		}
		// The order of the replicas alone doesn't make a bucket unbalanced. Earlier releases have
		// left it uneven, and an unbalanced cluster gives no machine permission to reboot.
		params := p.Planner.params(ctx, f.doc, f.nodes, nil)
		params.Reorder = false
		target, err := vbmap.Generate(params)
		if err != nil {
			p.Log.Debug("moves_not_counted", "bucket", f.doc.Name, "err", err)
			return forecastMade{}
		}
		f.moves = len(vbmap.Diff(f.doc.Map, target))
		return forecastMade{}
	})
}

// isNeeded reports whether the forecast is still needed.
func (p *ForecastProcess) isNeeded(f *forecast) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.forecasts[f.doc.Name] == f
}

// ForecastTimeout is how long a status request waits for forecasts that are still being computed.
const ForecastTimeout = time.Second
