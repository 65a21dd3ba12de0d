package health

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/stretchr/testify/assert"
)

// harness drives a machine in virtual time.
type harness struct {
	*machine
	now time.Time
	// asked and changes record the machine's effects.
	asked   map[string]int
	changes []Change
	// unready, memory and disk are the node's answers about its buckets.
	unready map[string]bool
	memory  Memory
	disk    Disk
}

func newClinic() *harness {
	return &harness{machine: newMachine(5 * time.Second), now: time.Date(2030, 1, 1, 10, 0, 0, 0, time.UTC), asked: map[string]int{}}
}

func (c *harness) take(effects []effect) {
	for _, e := range effects {
		switch e := e.(type) {
		case ask:
			c.asked[e.Name]++
		case inspect:
			c.take(c.handleInspection(e.Name, c.unready, map[string]Usage{"b": {Memory: c.memory, Disk: c.disk}}, nil, c.now))
		case changed:
			c.changes = append(c.changes, e.Change)
		}
	}
}

// pass lets time go by. each is called at every tick.
func (c *harness) pass(d time.Duration, each func()) {
	for end := c.now.Add(d); c.now.Before(end); {
		c.now = c.now.Add(tickTime)
		c.take(c.tick([]string{"n1"}, c.now))
		if each != nil {
			each()
		}
	}
}

// answers lets the node answer every check at once.
func (c *harness) answers() {
	if n := c.nodes["n1"]; n.asking {
		if !n.connected {
			c.take(c.handleOpened("n1", "8.0.1", c.now))
		}
		c.take(c.handleAnswer("n1", c.now))
	}
}

func (c *harness) refuses() {
	if c.nodes["n1"].asking {
		c.take(c.handleConnectFailure("n1", Trouble{Problem: cluster.NodeRefused, Reason: "nothing listens"}, c.now))
	}
}

func (c *harness) expect(t *testing.T, state cluster.NodeState, problem cluster.NodeProblem) {
	t.Helper()
	n := c.nodes["n1"].Node
	assert.Equal(t, [2]string{string(state), string(problem)}, [2]string{string(n.State), string(n.Problem)}, n.Reason)
}

func (c *harness) lacksAgent() {
	if c.nodes["n1"].asking {
		c.handleDisconnect("n1", c.now)
		c.take(c.handleConnectFailure("n1", Trouble{Problem: cluster.NodeNoAgent, Reason: "its agent does not answer"}, c.now))
	}
}

func TestANodeWithoutItsAgentIsUpWhileItsEngineSendsTraffic(t *testing.T) {
	c := newClinic()
	c.pass(time.Minute, c.answers)
	c.changes = nil
	c.pass(3*time.Second, c.lacksAgent)
	c.expect(t, cluster.NodeUp, "")
	heard := func() {
		c.lacksAgent()
		c.recordTraffic("n1", c.now)
	}
	c.pass(time.Minute, heard)
	c.expect(t, cluster.NodeUp, cluster.NodeNoAgent)
	c.pass(time.Minute, c.lacksAgent)
	c.expect(t, cluster.NodeDown, cluster.NodeNoAgent)
	assert.True(t, c.nodes["n1"].Silent())
	c.pass(time.Minute, heard)
	c.expect(t, cluster.NodeUp, cluster.NodeNoAgent)
	c.pass(time.Minute, c.answers)
	c.expect(t, cluster.NodeUp, "")
	assert.Len(t, c.changes, 4)
}

func TestNodeThatAnswersIsUp(t *testing.T) {
	c := newClinic()
	c.pass(time.Minute, c.answers)
	c.expect(t, cluster.NodeUp, "")
	assert.Len(t, c.changes, 1)
	assert.InDelta(t, 55, c.asked["n1"], 6, "about once a second")
}

func TestUnresponsiveNodeCountsAsFrozenAfterTimeout(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	last := c.nodes["n1"].heard
	c.pass(last.Add(5*time.Second-tickTime).Sub(c.now), nil)
	c.expect(t, cluster.NodeUp, "")
	c.pass(tickTime, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
	assert.Equal(t, last, c.nodes["n1"].Since)
	c.pass(time.Second, c.answers)
	c.expect(t, cluster.NodeUp, "")
}

func TestNodeThatStillSendsIsNotFrozen(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.pass(time.Minute, func() { c.machine.recordTraffic("n1", c.now) })
	c.expect(t, cluster.NodeUp, cluster.NodeSlow)
	c.pass(6*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

func TestKilledNodeCountsAsDownWhenItRefusesConnections(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.handleDisconnect("n1", c.now)
	c.expect(t, cluster.NodeUp, "")
	c.pass(tickTime, c.refuses)
	c.expect(t, cluster.NodeDown, cluster.NodeRefused)
	since := c.nodes["n1"].Since
	c.pass(time.Minute, c.refuses)
	assert.Equal(t, since, c.nodes["n1"].Since)
	assert.Less(t, c.asked["n1"], 250)
	c.pass(2*time.Second, c.answers)
	c.expect(t, cluster.NodeUp, "")
}

func TestMissingResponsesDuringManagerPauseAreIgnored(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.pass(2*time.Second, nil) // a question is in flight
	c.now = c.now.Add(time.Hour)
	c.pass(tickTime, nil)
	c.expect(t, cluster.NodeUp, "")
	c.pass(5*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

// Requests that timed out during the pause fail before the next tick.
func TestTimeoutsAfterAPauseOfTheManagerAreIgnored(t *testing.T) {
	for name, fails := range map[string]func(c *harness){
		"a check of the buckets": func(c *harness) { c.take(c.handleInspection("n1", nil, nil, context.DeadlineExceeded, c.now)) },
		"an attempt to connect":  func(c *harness) { c.take(c.handleConnectFailure("n1", Trouble{Problem: cluster.NodeFrozen}, c.now)) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newClinic()
			c.pass(10*time.Second, c.answers)
			c.pass(2*time.Second, nil) // a question is in flight
			c.now = c.now.Add(time.Hour)
			fails(c)
			c.expect(t, cluster.NodeUp, "")
		})
	}
}

// Discounting a pause must not move the time of the first bytes after it into the future.
func TestNodeThatFreezesAfterAPauseOfTheManagerIsNoticed(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.pass(2*time.Second, nil)
	c.now = c.now.Add(time.Hour)
	if c.needsLastHeard(c.now) {
		c.recordTraffic("n1", c.now)
	}
	c.pass(6*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

func TestShortManagerPausesAreIgnoredEvenWithShortTimeout(t *testing.T) {
	c := newClinic()
	c.machine = newMachine(time.Second)
	c.pass(10*time.Second, c.answers)
	c.pass(tickTime, nil)
	c.now = c.now.Add(2 * time.Second)
	c.pass(tickTime, nil)
	c.expect(t, cluster.NodeUp, "")
	c.pass(time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

func TestNodeIsUnknownUntilItHadTimeToAnswer(t *testing.T) {
	c := newClinic()
	c.pass(4*time.Second, nil)
	c.expect(t, cluster.NodeUnknown, "")
	c.pass(2*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

func TestNodeThatRestartsIsDownUntilItsBucketsAreLoaded(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.handleDisconnect("n1", c.now)
	c.unready = map[string]bool{"b": false}
	c.pass(tickTime, c.answers)
	c.expect(t, cluster.NodeDown, cluster.NodeNoBucket)
	c.unready = map[string]bool{"b": true}
	c.pass(time.Second, c.answers)
	c.expect(t, cluster.NodeDown, cluster.NodeWarmingUp)
	assert.Contains(t, c.nodes["n1"].Reason, `"b"`)
	c.unready = nil
	c.pass(time.Second, c.answers)
	c.expect(t, cluster.NodeUp, "")
}

func TestNewBucketGetsGracePeriodForCreation(t *testing.T) {
	c := newClinic()
	c.pass(10*time.Second, c.answers)
	c.unready = map[string]bool{"new": true}
	for len(c.nodes["n1"].buckets.unready) == 0 {
		c.pass(tickTime, c.answers)
	}
	c.pass(loadTime-tickTime, c.answers)
	c.expect(t, cluster.NodeUp, "")
	c.pass(tickTime, c.answers)
	c.expect(t, cluster.NodeDown, cluster.NodeWarmingUp)
}

func TestFullNodeIsReportedAsUpAndFull(t *testing.T) {
	c := newClinic()
	c.memory = Memory{Used: 101, Quota: 100, Full: 100}
	c.pass(bucketInterval+time.Second, c.answers)
	c.expect(t, cluster.NodeUp, cluster.NodeFull)
	assert.Contains(t, c.nodes["n1"].Reason, `bucket "b" has used up its memory`)
}

func TestFreezeDuringNodeStartupIsDetected(t *testing.T) {
	c := newClinic()
	c.pass(time.Second, c.refuses)
	c.expect(t, cluster.NodeDown, cluster.NodeRefused)
	c.pass(5*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeRefused)
	c.pass(2*time.Second, nil)
	c.expect(t, cluster.NodeDown, cluster.NodeFrozen)
}

func TestManyDeadNodesDoNotDelayChecksOfOthers(t *testing.T) {
	c := newClinic()
	var names []string
	for i := range 1000 {
		names = append(names, strconv.Itoa(i))
	}
	for range 50 {
		c.now = c.now.Add(tickTime)
		c.take(c.tick(names, c.now))
		for _, name := range names {
			if c.nodes[name].asking {
				c.take(c.handleConnectFailure(name, Trouble{Problem: cluster.NodeRefused, Reason: "nothing listens"}, c.now))
			}
		}
	}
	assert.Len(t, c.asked, len(names))
}
