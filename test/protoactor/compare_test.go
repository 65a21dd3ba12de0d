package protoactor

import (
	"os"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// program is a row of the table.
type program struct {
	name string
	run  func(w *world)
	// want is what the callers see under Proto.Actor's own supervision.
	want string
	// fixed is what they see instead with a later version of Proto.Actor, if want shows a bug that
	// it has fixed.
	fixed string
	// supervised is what they see under Shearpin's, if that is different. exception is then the
	// title of the exception in the manual that explains the difference.
	supervised, exception string
	// hasSockets means that the program can't run in virtual time.
	hasSockets bool
}

var table = slices.Concat(
	persistencePrograms, pluginPrograms, routerPrograms, schedulerPrograms, streamPrograms, eventStreamPrograms,
	middlewarePrograms, remotePrograms, stoppingPrograms,
)

// The titles of the exceptions in docs/actors.md.
const (
	newActor      = "A restart spawns a new actor."
	newID         = "The actor's ID is not its name."
	lostMailbox   = "The mailbox is not handed on."
	restartRules  = "The supervisor decides on restarts."
	failedStart   = "A start waits for `Started`."
	noParentActor = "The parent is not an actor."
	boundedStop   = "A stop always ends."
	wholePool     = "A pool lives and stops with its routees."
	needsName     = "A persistent actor needs a name."
)

func (p program) observe(t *testing.T, isSupervised bool) (seen string) {
	run := func(t *testing.T) {
		w := newWorld(t, isSupervised, !p.hasSockets)
		p.run(w)
		seen = w.seen()
	}
	if p.hasSockets {
		run(t)
	} else {
		synctest.Test(t, run)
	}
	return seen
}

func (p program) compare(t *testing.T) {
	t.Run("Proto.Actor", func(t *testing.T) {
		if seen := p.observe(t, false); p.fixed == "" || seen != p.fixed {
			assert.Equal(t, p.want, seen)
		}
	})
	t.Run("Shearpin", func(t *testing.T) {
		want := p.want
		if p.exception != "" {
			require.NotEqual(t, p.want, p.supervised, "there is no difference to explain")
			want = p.supervised
		}
		assert.Equal(t, want, p.observe(t, true))
	})
}

func TestCallersSeeTheSameUnderBothKindsOfSupervision(t *testing.T) {
	for _, p := range table {
		t.Run(p.name, p.compare)
	}
}

func TestTheManualListsExactlyTheExceptionsThatTheTableShows(t *testing.T) {
	manual, err := os.ReadFile("../../docs/actors.md")
	require.NoError(t, err)
	section := regexp.MustCompile(`(?s)\n### Differences\n.*?\n#`).Find(manual)
	listed, shown := map[string]bool{}, map[string]bool{}
	for _, title := range regexp.MustCompile(`(?m)^\* \*\*(.*?)\*\*`).FindAllSubmatch(section, -1) {
		listed[string(title[1])] = true
	}
	for _, p := range table {
		if p.exception != "" {
			shown[p.exception] = true
		}
	}
	assert.Equal(t, shown, listed)
}
