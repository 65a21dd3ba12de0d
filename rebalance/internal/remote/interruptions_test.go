package remote

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// engine executes the requests that reach an agent: each one once, however often it arrives.
type engine struct {
	mu    sync.Mutex
	byID  map[string]chan struct{}
	begun map[uint16][]int // by vbucket: the epoch numbers the changes here
	busy  map[uint16]bool
	wrong []string
	delay func() time.Duration
}

func (e *engine) setStream(r wire.Request) (any, error) {
	var change workercmd.SetStream
	if err := json.Unmarshal(r.Args, &change); err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if done := e.byID[r.ID]; done != nil {
		e.mu.Unlock()
		<-done
		e.mu.Lock()
		return nil, nil
	}
	done := make(chan struct{})
	defer close(done)
	e.byID[r.ID] = done
	if e.busy[change.VB] {
		e.wrong = append(e.wrong, fmt.Sprintf("change %d of vb %d did not wait", change.Epoch, change.VB))
	}
	e.busy[change.VB] = true
	e.begun[change.VB] = append(e.begun[change.VB], int(change.Epoch))
	e.mu.Unlock()
	carriedOut := make(chan struct{})
	time.AfterFunc(e.delay(), func() { close(carriedOut) })
	<-carriedOut
	e.mu.Lock()
	e.busy[change.VB] = false
	return nil, nil
}

// However often the connections break: every command is answered once, executed once, and in the
// order of its vbucket.
func TestBrokenConnectionsNeitherRepeatNorReorderCommands(t *testing.T) {
	for seed := range uint64(5) {
		within(t, func(t *testing.T, w *world) {
			random, delays := rand.New(rand.NewPCG(seed, 1)), rand.New(rand.NewPCG(seed, 2))
			var mu sync.Mutex
			e := &engine{byID: map[string]chan struct{}{}, begun: map[uint16][]int{}, busy: map[uint16]bool{}, delay: func() time.Duration {
				mu.Lock()
				defer mu.Unlock()
				return time.Duration(delays.IntN(300)) * time.Millisecond
			}}
			n1 := w.agents["n1"]
			n1.on("set_stream", e.setStream)
			require.NoError(t, w.Start(t.Context(), "orders", "n1"))
			var answers []<-chan workercmd.Answer
			asked := map[uint16][]int{}
			for step := range 40 {
				switch random.IntN(8) {
				case 0:
					n1.cut()
				case 1:
					actortest.Elapse(time.Duration(random.IntN(500)) * time.Millisecond)
				default:
					vb := uint16(random.IntN(3))
					asked[vb] = append(asked[vb], step)
					answers = append(answers,
						w.ask("orders", "n1", workercmd.SetStream{Epoch: uint64(step), VB: vb}))
				}
			}
			for _, answered := range answers {
				require.NoError(t, (<-answered).Err, "seed %d", seed)
			}
			synctest.Wait()
			assert.Equal(t, asked, e.begun, "seed %d", seed)
			assert.Empty(t, e.wrong, "seed %d", seed)
			assert.Empty(t, w.crashes(), "seed %d", seed)
		})
	}
}
