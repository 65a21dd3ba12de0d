//go:build long

package compat

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/releases"
)

var givenRelease = flag.String("neighbour", "",
	"another release, as a command or a version, that has to work with today's; without, the last one, if git has it")

// otherRelease is "" in a checkout without history, where today's release has to stand in.
var otherRelease = sync.OnceValue(func() string {
	if *givenRelease != "" {
		return *givenRelease
	}
	if commit, err := releases.Commit(root, releases.Last); err == nil && quietly(root, "git", "cat-file", "-e", commit) != nil {
		return ""
	}
	return releases.Last
})

// neighbour is the path of the other release's command.
var neighbour = sync.OnceValues(func() (string, error) {
	if otherRelease() == "" {
		return shearpin()
	}
	if info, err := os.Stat(otherRelease()); err == nil && info.Mode().IsRegular() {
		return filepath.Abs(otherRelease())
	}
	commit, err := releases.Commit(root, otherRelease())
	if err != nil {
		return "", err
	}
	sources := filepath.Join(scratch, "neighbour")
	if err := os.Mkdir(sources, 0o700); err != nil {
		return "", err
	}
	if err := quietly(root, "git", "archive", "--format=tar", "--output="+sources+".tar", commit); err != nil {
		return "", err
	}
	if err := quietly(sources, "tar", "-xf", sources+".tar"); err != nil {
		return "", err
	}
	// With the flags of the Debian package, Go's cache doesn't depend on the temporary folder.
	path := filepath.Join(scratch, "neighbour-shearpin")
	return path, quietly(sources, "env", "CGO_ENABLED=0",
		"go", "build", "-trimpath", "-ldflags=-s -w", "-o", path, "./rebalance/cmd/shearpin")
})

// A manager and agents of neighbouring releases understand each other. The session has $manager and
// $agent for their commands.
func TestNeighbouringReleases(t *testing.T) {
	t.Parallel()
	directions := map[string][2]string{
		"agents of the other release":  {"shearpin", "neighbour"},
		"manager of the other release": {"neighbour", "shearpin"},
	}
	for name, programs := range directions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			needs.That(t, otherRelease() != "" || programs[0] == "shearpin", "a checkout with the commit of the last release")
			s := &session{
				t: t, dir: t.TempDir(), processes: map[string]*process{},
				known: map[string]string{"$manager": programs[0], "$agent": programs[1]},
			}
			datadriven.RunTest(t, "testdata/agents/session.txt", func(t *testing.T, d *datadriven.TestData) string {
				if d.Cmd == "causes" {
					s.causes(t, d.CmdArgs[0].Key)
					return ""
				}
				return s.step(t, d)
			})
		})
	}
}

// causes checks that the last rebalance has failed, and that each layer says why.
func (s *session) causes(t *testing.T, manager string) {
	t.Helper()
	_, _, answer := s.processes[manager].ask(t, "GET /api/v1/reports")
	var reports []rebalance.Report
	require.NoError(t, json.Unmarshal(answer, &reports))
	require.NotEmpty(t, reports)
	assert.Equal(t, rebalance.Failed, reports[0].Outcome)
	assert.Greater(t, len(reports[0].Cause), 2, "from the rebalance down to the connection")
	for _, cause := range reports[0].Cause {
		assert.NotEmpty(t, cause)
	}
}

// The other release may give no versions to its changes. They must still beat the copies that the
// agents have kept from before the rollback.
func TestChangesDuringARollbackSurviveTheNextUpgrade(t *testing.T) {
	t.Parallel()
	needs.That(t, otherRelease() != "", "a checkout with the commit of the last release")
	s := &session{t: t, dir: t.TempDir(), processes: map[string]*process{}, known: map[string]string{}}
	datadriven.RunTest(t, "testdata/agents/rollback.txt", s.step)
}
