package repair

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// farWorkers has an unreachable agent on n3, which starts no new work after six seconds.
type farWorkers struct {
	askWorkers
	until time.Time
}

func (a farWorkers) Stop(_ context.Context, _, node string) error {
	if node == "n3" {
		return errors.New("no answer")
	}
	return nil
}

func (a farWorkers) Dropped(node string, _ error) (time.Time, bool) { return a.until, node == "n3" }

// claimedMaps has one bucket.
type claimedMaps struct {
	currentMaps
	doc store.BucketDoc
}

func (claimedMaps) NextEpoch(context.Context) (uint64, error)              { return 7, nil }
func (claimedMaps) Claim(context.Context, string, uint64) error            { return nil }
func (m claimedMaps) Get(context.Context, string) (store.BucketDoc, error) { return m.doc, nil }

// A takeover by the lost node could still make it active after the others have been polled.
func TestTakeoversByAnUnreachableNodeEndBeforeTheSurvivorsArePolled(t *testing.T) {
	chains := vbmap.Map{{"n1", "n2"}, {"n2", "n1"}}
	for name, c := range map[string]struct {
		target vbmap.Map
		nodes  []string
		want   []string // the nodes that are asked to end takeovers
		ready  []string
		waits  time.Duration
	}{
		"during a rebalance": {
			vbmap.Map{{"n3", "n2"}, {"n2", "n1"}}, []string{"n3"}, []string{"n1", "n2"}, []string{"n1"}, 6 * time.Second,
		},
		"without a rebalance":    {nil, []string{"n3"}, nil, []string{"n1", "n2"}, 0},
		"if it could be stopped": {vbmap.Map{{"n3", "n2"}, {"n2", "n1"}}, []string{"n2"}, nil, []string{"n1", "n3"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				var mu sync.Mutex
				prepared, asked := map[string]bool{}, []string(nil)
				agents := farWorkers{
					until: began.Add(6 * time.Second), askWorkers: func(node string, command workercmd.Command) (any, error) {
						mu.Lock()
						defer mu.Unlock()
						switch command := command.(type) {
						case workercmd.Prepare:
							prepared[node] = true
						case workercmd.Expel:
							assert.Equal(t, []string{"n3"}, command.Consumers)
							assert.True(t, prepared[node])
							assert.Equal(t, 6*time.Second, time.Since(began))
							asked = append(asked, node)
							if node == "n2" {
								return nil, errors.New("one is left")
							}
							return workercmd.Expelled{Dead: []uint16{0}}, nil
						}
						return nil, nil
					},
				}
				doc := store.BucketDoc{Name: "orders", Map: chains, Target: c.target, Servers: []string{"n1", "n2", "n3"}}
				r := New(Env{Workers: agents, Maps: claimedMaps{doc: doc}, Log: slog.New(slog.DiscardHandler)})
				f := &failover{run: r.begin("orders"), nodes: c.nodes}
				require.True(t, f.begin(t.Context()))
				assert.ElementsMatch(t, c.want, asked)
				assert.Equal(t, c.ready, f.ready)
				assert.Equal(t, c.waits, time.Since(began))
			})
		})
	}
}

// refusingMaps can't be published to n2.
type refusingMaps struct{ currentMaps }

func (refusingMaps) PublishTo(_ context.Context, _, node string) error {
	if node == "n2" {
		return errors.New("no answer")
	}
	return nil
}

// Such a replica would show the agent of the failed-over node no sign of the failover.
func TestAReplicaThatLacksTheFailoversMapIsNotPromoted(t *testing.T) {
	for name, c := range map[string]struct {
		unreachable []string
		risk        Risk
		counts      bool
	}{
		"the failed-over node is unreachable": {[]string{"n3"}, RiskNothing, false},
		"its worker has been stopped":         {nil, RiskNothing, true},
		"any loss is accepted":                {[]string{"n3"}, RiskAll, true},
	} {
		f := New(Env{Maps: refusingMaps{}}).failover("orders", []string{"n3"}, c.risk)
		f.unreachable = c.unreachable
		p := f.pollOf(time.Time{}, map[string]workercmd.Copies{"n1": {}, "n2": {}})
		f.warnSurvivors(t.Context(), p)
		assert.True(t, p.hasAnswered("n1"), name)
		assert.Equal(t, c.counts, p.hasAnswered("n2"), name)
		assert.Equal(t, c.counts, len(f.run.result.Problems) == 0, name)
	}
}
