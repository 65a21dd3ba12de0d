package nodeagent

import (
	"flag"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
)

// A few stories are tried by default, and more with -rapid.checks.
func TestMain(m *testing.M) {
	if err := flag.Set("rapid.checks", "10"); err != nil {
		panic(err)
	}
	m.Run()
}

// rival is one of several managers that all believe that they lead. The later ones have
// the higher terms.
type rival struct {
	*manager
	// last is the ID of its last order, which changes the vbucket with that number.
	last uint16
}

// rivalry tracks which manager's orders may reach the node.
type rivalry struct {
	*testAgent
	rivals []*rival
	// leads is the manager that last got a session, until its lease ends.
	leads int
	until time.Time
	// of records which manager has ordered the change of a vbucket. Each vbucket is changed once.
	of       map[uint16]int
	outcomes map[uint16][]<-chan error
	wrong    []string
}

// handleChange is called when the node gets a change of a vbucket.
func (r *rivalry) handleChange(vb uint16) {
	from, known := r.of[vb]
	switch {
	case !known:
		r.wrong = append(r.wrong, fmt.Sprintf("vb %d is changed twice", vb))
	case from != r.leads:
		r.wrong = append(r.wrong, fmt.Sprintf("an order of manager %d is carried out while %d leads", from, r.leads))
	case !time.Now().Before(r.until):
		r.wrong = append(r.wrong, fmt.Sprintf("an order of manager %d is carried out after its session", from))
	}
	delete(r.of, vb)
}

func (r *rivalry) welcome(i int) {
	if err := r.rivals[i].hello(); (err == nil) != (i >= r.leads) {
		r.wrong = append(r.wrong, fmt.Sprintf("manager %d says hello while %d leads: %v", i, r.leads, err))
	} else if err == nil {
		r.leads, r.until = i, time.Now().Add(5*time.Second)
	}
}

func (r *rivalry) heartbeat(i int) {
	if _, err := r.rivals[i].ask(wire.BeatRequest, wire.Beat{LeaseMS: 5000}); err == nil {
		r.until = time.Now().Add(5 * time.Second)
	}
}

// order sends a new order, or the last one again.
func (r *rivalry) order(i int, again bool) {
	m := r.rivals[i]
	if !again || m.last == 0 {
		m.last = uint16(len(r.outcomes) + 1)
		r.of[m.last] = i
	}
	r.outcomes[m.last] = append(r.outcomes[m.last], m.later(fmt.Sprint("order ", m.last), activate(3, m.last)))
}

// step is one random event. who is the manager that it concerns, if any.
type step struct{ What, Who int }

func (r *rivalry) step(s step) {
	switch s.What {
	case 0:
		r.welcome(s.Who)
	case 1, 2:
		r.order(s.Who, false)
	case 3:
		r.order(s.Who, true)
	case 4, 5:
		r.heartbeat(s.Who)
	case 6:
		actortest.Elapse([]time.Duration{time.Second, 3 * time.Second, 7 * time.Second}[s.Who])
	case 7:
		r.engine.leave()
	case 8:
		r.engine.come()
	}
	synctest.Wait()
}

// A node only ever gets the orders of the latest manager, during its session, and each
// of them once.
func TestOnlyTheLatestOfRivalManagersReachesTheNode(t *testing.T) {
	steps := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) step {
		return step{rapid.IntRange(0, 8).Draw(t, "what"), rapid.IntRange(0, 2).Draw(t, "who")}
	}), 1, 40)
	rapid.Check(t, func(rt *rapid.T) {
		story := steps.Draw(rt, "story")
		var wrong []string
		withAgent(t, "", func(t *testing.T, a *testAgent) {
			r := &rivalry{testAgent: a, of: map[uint16]int{}, outcomes: map[uint16][]<-chan error{}}
			for i := range 3 {
				r.rivals = append(r.rivals, &rival{manager: a.manager(fmt.Sprint("m", i), uint64(i))})
			}
			a.engine.hears = r.handleChange
			r.rivals[0].leads(3)
			r.until = time.Now().Add(5 * time.Second)
			for _, one := range story {
				r.step(one)
			}
			a.engine.come()
			synctest.Wait()
			for vb, outcomes := range r.outcomes {
				for _, outcome := range outcomes {
					err := <-outcome
					if _, untold := r.of[vb]; err == nil && untold {
						r.wrong = append(r.wrong, fmt.Sprintf("vb %d was not changed", vb))
					}
				}
			}
			wrong = r.wrong
		})
		require.Empty(rt, wrong)
	})
}
