package mistakes

import (
	"encoding/json"
	"flag"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/seeds"
)

var mistakes = flag.Int("mistakes", 0,
	"make this many of the deliberate mistakes in testdata, chosen by the seed, and see that they are found")

// An exploration that finds nothing may just be unable to detect bugs. Each file in
// testdata is a mistake that somebody could make, or has made: a sentence about it, the
// exploration that must find it, the invariant that it breaks, and the change to the code. An
// overlay compiles the machines with it; the sources in the repository stay unchanged.
type mistake struct {
	name, about   string
	search, finds string
	// story has words that must be in the story of the violation.
	story   []string
	changes []change
}

// Package repair has two searches: inSyncRules, and betweenSteps followed by a scene. The others
// are configurations of the exploration of package dcp, or "./PACKAGE TEST".
const inSyncRules, betweenSteps = "in-sync", "steps: "

// change replaces a piece of a file.
type change struct{ file, old, new string }

func readMistakes(t *testing.T) []mistake {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("testdata", "*.txt"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	all := make([]mistake, len(files))
	for i, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all[i] = parseMistake(t, strings.TrimSuffix(filepath.Base(file), ".txt"), string(text))
	}
	return all
}

// parseMistake parses the sections "-- key: value --" of a file.
func parseMistake(t *testing.T, name, text string) mistake {
	t.Helper()
	m := mistake{name: name}
	for _, section := range strings.Split("\n"+text, "\n-- ")[1:] {
		head, body, _ := strings.Cut(section, "\n")
		key, value, _ := strings.Cut(strings.TrimSuffix(head, " --"), ": ")
		switch key {
		case "about":
			m.about = value
		case "search":
			m.search = value
		case "finds":
			m.finds = value
		case "story":
			m.story = append(m.story, value)
		case "was":
			m.changes = append(m.changes, change{file: value, old: body})
		case "is":
			require.NotEmptyf(t, m.changes, "%s: %s", name, head)
			m.changes[len(m.changes)-1].new = body
		default:
			require.Failf(t, "unknown section", "%s: %s", name, head)
		}
	}
	return m
}

// apply returns the changed files.
func (m mistake) apply(t *testing.T) map[string][]byte {
	t.Helper()
	root, err := filepath.Abs(filepath.Join("..", ".."))
	require.NoError(t, err)
	changed := map[string][]byte{}
	for _, c := range m.changes {
		file := filepath.Join(root, filepath.FromSlash(c.file))
		text, ok := changed[file]
		if !ok {
			text, err = os.ReadFile(file)
			require.NoError(t, err)
		}
		require.Equalf(t, 1, strings.Count(string(text), c.old),
			"%s: %s has changed; say where the mistake is made now:\n%s", m.name, c.file, c.old)
		text, err = format.Source([]byte(strings.Replace(string(text), c.old, c.new, 1)))
		require.NoErrorf(t, err, "%s: %s", m.name, c.file)
		changed[file] = text
	}
	return changed
}

func TestMistakes(t *testing.T) {
	all := readMistakes(t)
	seeds.Rand().Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for i, m := range all {
		t.Run(m.name, func(t *testing.T) {
			if m.search != inSyncRules && !strings.HasPrefix(m.search, betweenSteps) && !strings.HasPrefix(m.search, "./") {
				require.Positive(t, strings.Count(referee(t), strconv.Quote(m.finds)), "the exploration has no invariant %q", m.finds)
			}
			require.NotEmpty(t, m.about)
			changed := m.apply(t)
			if long.Enabled {
				checkTypes(t, changed)
			}
			needs.That(t, i < *mistakes, "a higher -mistakes; the mistake still fits the source")
			out, err := m.make(t, changed)
			var failed *exec.ExitError
			require.ErrorAsf(t, err, &failed, "not found: %s\n%s", m.about, out)
			assert.Containsf(t, out, m.finds+": ", "%s\n%s", m.about, out)
			for _, words := range m.story {
				assert.Contains(t, out, words)
			}
			t.Logf("%s\nfound by %s\n%s", m.about, m.search, storyOf(out))
		})
	}
}

// referee returns the source that names the invariants of the exploration of package dcp.
func referee(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("../../dcp/explore_tally_test.go")
	require.NoError(t, err)
	return string(text)
}

// make explores the machines with the mistake and returns the output of the search.
func (m mistake) make(t *testing.T, changed map[string][]byte) (string, error) {
	t.Helper()
	dir := t.TempDir()
	replace := map[string]string{}
	for file, text := range changed {
		name := filepath.Join(dir, filepath.Base(file))
		require.NoError(t, os.WriteFile(name, text, 0o600))
		replace[file] = name
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	file := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(file, overlay, 0o600))
	search := []string{"../../dcp", "-run=^TestExploration$", "-explore.config=" + m.search, "-explore.ask=" + m.finds}
	if m.search == inSyncRules {
		search = []string{"../../rebalance/internal/repair", "-run=^TestInSyncRules", "-sync.depth=2"}
	}
	if scene, ok := strings.CutPrefix(m.search, betweenSteps); ok {
		run := "-run=^TestBetweenAnyTwoSteps$/^" + strings.ReplaceAll(strings.ReplaceAll(scene, " ", "_"), "/", "$/^") + "$"
		search = []string{"../../rebalance/internal/repair", run, "-steps.faults=2", "-steps.ask=" + m.finds}
	} else if pkg, test, found := strings.Cut(m.search, " "); found {
		search = []string{"../../" + pkg, "-run=^" + test + "$"}
	}
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-tags=long", "-overlay", file, "-count=1"}, search...)...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// storyOf extracts the story from the output of a test.
func storyOf(out string) string {
	var lines []string
	in := false
	for line := range strings.Lines(out) {
		_, message, found := strings.Cut(line, "Messages:")
		switch {
		case found:
			in = true
			lines = append(lines, strings.TrimSpace(message))
		case strings.Contains(line, "_test.go:"):
			in = strings.HasSuffix(line, ": \n") // a story of package repair follows
		case strings.HasPrefix(line, "FAIL"), strings.Contains(line, "--- FAIL"):
			in = false
		case in:
			lines = append(lines, strings.TrimRight(strings.TrimPrefix(line, "        \t            \t"), "\n"))
		}
	}
	return strings.TrimRight(strings.Join(lines, "\n"), "\n")
}
