package main

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

var mistakes = flag.Bool("mistakes", false, "make deliberate mistakes, and see that an experiment finds them; takes four minutes")

// change replaces a piece of a file of the main module.
type change struct{ file, old, new string }

// noClock disables the two checks that stop a replaced leader early: its own clock, and the
// notification that its lease is gone. Only the fences are left.
var noClock = []change{
	{"rebalance/store/etcd/lease.go", "ownTime = 4 * time.Second", "ownTime = time.Hour"},
	{"rebalance/store/etcd/lease.go", "rpctypes.ErrLeaseNotFound) {", "rpctypes.ErrLeaseNotFound) && false {"},
}

// uncompared makes writes succeed regardless of a key's value.
func uncompared(key string) change {
	return change{
		"rebalance/store/etcd/client.go", "if cond.value == \"\" {",
		"if n := len(cond.key) - len(\"" + key + "\"); cond.value != \"\" && cond.key[n:] == \"" +
			key + "\" {\n} else if cond.value == \"\" {",
	}
}

var noTerm = change{"rebalance/internal/remote/nodeagent/leadership.go", "case newer < 0:", "case newer < 0 && false:"}

func TestMistakes(t *testing.T) {
	for _, m := range []struct {
		name, experiment string
		changes          []change
		// finds is the failure that the experiment reports, empty if all is well.
		finds string
	}{
		{"the fences are enough", "freeze-leader", nil, ""},
		{"agents accept an old term", "freeze-leader", []change{noTerm}, "the first leader was obeyed"},
		{"the fences notice that leader is gone", "delete-leader", nil, ""},
		{"nobody compares leader", "delete-leader", []change{uncompared("leader")}, "goes on without its key"},
		{"the fences notice an old etcd", "swap-etcd", nil, ""},
		{"nobody compares head", "swap-etcd", []change{uncompared("head")}, "goes on with an old store"},
	} {
		t.Run(m.name, func(t *testing.T) {
			overlay := overlay(t, append(m.changes, noClock...))
			needs.That(t, *mistakes, "-mistakes; the mistake still fits the source")
			program, err := os.Executable()
			require.NoError(t, err)
			run := exec.CommandContext(t.Context(), program, "-test.run", "^TestExperiments$",
				"-experiments", m.experiment, "-runs", "1", "-docs", strconv.Itoa(*docs))
			run.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay)
			out, err := run.CombinedOutput()
			t.Logf("%s", out)
			if m.finds == "" {
				require.NoError(t, err)
				return
			}
			require.Error(t, err, "not found")
			assert.Contains(t, string(out), m.finds)
		})
	}
}

// overlay writes an overlay file that makes go build apply the changes. The sources
// stay as they are.
func overlay(t *testing.T, changes []change) (file string) {
	t.Helper()
	dir := t.TempDir()
	root, err := filepath.Abs("../../../..")
	require.NoError(t, err)
	replace := map[string]string{}
	for _, c := range changes {
		original := filepath.Join(root, c.file)
		changed := filepath.Join(dir, filepath.Base(c.file))
		from := original
		if replace[original] != "" {
			from = changed
		}
		text, err := os.ReadFile(from)
		require.NoError(t, err)
		// gofmt aligns declarations with their neighbours, so the number of spaces doesn't count.
		old := regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(c.old), " ", " +"))
		require.Len(t, old.FindAll(text, -1), 1, "%s has changed; say where the mistake is made now: %s", c.file, c.old)
		require.NoError(t, os.WriteFile(changed, old.ReplaceAllLiteral(text, []byte(c.new)), 0o600))
		replace[original] = changed
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	file = filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return file
}
