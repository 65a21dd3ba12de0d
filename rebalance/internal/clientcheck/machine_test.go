package clientcheck

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// watched is a machine with one port, in a time of its own.
type watched struct {
	machine

	port Port
	now  time.Time
}

func newWatched(port Port) *watched { return &watched{machine{}, port, time.Unix(1e9, 0)} }

// attempt lets time pass until the port is due, gives it the result, and returns the wait.
func (w *watched) attempt(r result) (waited time.Duration) {
	for len(w.due(map[Port]bool{w.port: true}, w.now)) == 0 {
		w.now, waited = w.now.Add(time.Second), waited+time.Second
	}
	w.handleResult(w.port, r, w.now)
	return waited
}

var (
	enginePort = Port{Node: "n0", Addr: "n0:11207"}
	refused    = result{failure: cluster.ProblemConnection, reason: "refused"}
	noRoute    = result{isInconclusive: true, reason: "no route"}
)

func TestThreeFailuresInARowAreAProblem(t *testing.T) {
	w := newWatched(enginePort)
	w.attempt(result{})
	for _, r := range []result{refused, refused, {}, refused, refused} {
		assert.Equal(t, interval, w.attempt(r))
		assert.Zero(t, w.report(w.now))
	}
	w.attempt(refused)
	assert.Equal(t, Report{Problems: []cluster.HealthProblem{{
		Kind: cluster.ProblemConnection, Nodes: []string{"n0"}, Text: "n0: new clients can't connect to its client port: refused",
	}}}, w.report(w.now))
	assert.Equal(t, shortInterval, w.attempt(result{}))
	assert.Zero(t, w.report(w.now))
}

func TestANewLeaderSoonKnowsOfAProblem(t *testing.T) {
	w := newWatched(Port{Addr: "m0:18091", IsManagement: true})
	assert.Equal(t, 2*shortInterval, w.attempt(refused)+w.attempt(refused)+w.attempt(refused))
	require.Len(t, w.report(w.now).Problems, 1)
	assert.Equal(t, cluster.ProblemManagement, w.report(w.now).Problems[0].Kind)
}

func TestAMissingRouteIsOnlyAWarning(t *testing.T) {
	w := newWatched(enginePort)
	for range 10 {
		w.attempt(noRoute)
	}
	report := w.report(w.now)
	assert.Empty(t, report.Problems)
	require.Len(t, report.Warnings, 1)
	assert.Equal(t, cluster.WarningUnchecked, report.Warnings[0].Kind)
	w.attempt(refused)
	assert.Empty(t, w.report(w.now).Problems, "that was the first failure")
}

func TestANodeThatIsDownIsNotTriedUntilItReturns(t *testing.T) {
	w := newWatched(enginePort)
	for range maxFailures {
		w.attempt(refused)
	}
	assert.Empty(t, w.due(map[Port]bool{w.port: false}, w.now.Add(time.Hour)))
	assert.Zero(t, w.report(w.now))
	assert.Zero(t, w.attempt(refused))
	assert.Len(t, w.report(w.now).Problems, 1, "the restart hasn't helped")
	w.due(nil, w.now)
	assert.Empty(t, w.machine)
}

// An engine in a crash loop may die between the health check that finds it up and the attempt.
func TestFailuresJustBeforeCrashesDoNotAddUp(t *testing.T) {
	w := newWatched(enginePort)
	for range 2 * maxFailures {
		w.attempt(refused)
		assert.Zero(t, w.report(w.now))
		w.due(map[Port]bool{w.port: false}, w.now)
	}
}

func TestTheWarningOfAnExpiryDependsOnTheLifetime(t *testing.T) {
	for lifetime, notice := range map[time.Duration]time.Duration{1825 * day: 90 * day, 30 * day: 10 * day} {
		w := newWatched(enginePort)
		end := w.now.AddDate(1, 0, 0)
		w.attempt(result{first: certificate{"issuer", end.Add(-lifetime), end, "f"}})
		assert.Empty(t, w.report(end.Add(-notice-time.Hour)).Warnings)
		warnings := w.report(end.Add(-notice + time.Hour)).Warnings
		require.Len(t, warnings, 1)
		assert.Equal(t, cluster.WarningCertificate, warnings[0].Kind)
		assert.Contains(t, warnings[0].Text, `the certificate of "issuer" expires at 2002-09-09`)
	}
}

func TestAProblemThatARestartHasCausedShowsSoon(t *testing.T) {
	w := newWatched(enginePort)
	w.attempt(result{})
	w.due(map[Port]bool{w.port: false}, w.now)
	assert.Equal(t, 2*shortInterval, w.attempt(refused)+w.attempt(refused)+w.attempt(refused))
	assert.Len(t, w.report(w.now).Problems, 1)
}

func TestTheManagementPortRepeatsNoWarningOfAnEngine(t *testing.T) {
	m, now, management := machine{}, time.Unix(1e9, 0), Port{Addr: "m0:18091", IsManagement: true}
	for _, port := range m.due(map[Port]bool{enginePort: true, management: true}, now) {
		m.handleResult(port, result{first: certificate{"root", now.Add(-day), now.Add(time.Hour), "shared"}}, now)
	}
	assert.Len(t, m.report(now).Warnings, 1)
	m.handleResult(management, result{first: certificate{"control", now.Add(-day), now.Add(time.Hour), "own"}}, now)
	assert.Len(t, m.report(now).Warnings, 2)
}

func TestAPortThatNobodyHasConfiguredOnlyCausesAWarning(t *testing.T) {
	w := newWatched(Port{Addr: "127.0.0.1:40000", IsManagement: true, IsOptional: true})
	for range 10 {
		w.attempt(refused)
	}
	report := w.report(w.now)
	assert.Empty(t, report.Problems)
	require.Len(t, report.Warnings, 1)
	assert.Contains(t, report.Warnings[0].Text, refused.reason)
}
