package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
)

func TestMain(m *testing.M) {
	testscript.Main(leakChecked{m}, map[string]func(){"shearpin": main})
}

// processors is the environment variable that limits the parallelism of a Go process.
const processors = "GOMAXPROCS"

// leakChecked fails if the tests leave goroutines behind.
type leakChecked struct{ tests testscript.TestingM }

func (l leakChecked) Run() int {
	// Far more processes run here than there are processors, and waking threads for each costs more
	// than it saves. While .ci/run looks for races, they run as they do elsewhere.
	if os.Getenv(processors) == "" && os.Getenv("GORACE") == "" {
		_ = os.Setenv(processors, "1") // for child processes
	}
	status := l.tests.Run()
	if status == 0 {
		if err := goleak.Find(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	return status
}

// fakeMachines has an ssh that runs its commands in directories.
const fakeMachines = "internal/layout/deploy/testdata/machines"

// The scripts run the program itself, as people and other programs do.
func TestScripts(t *testing.T) { //nolint:tparallel // the scripts must not compete with the other tests
	race.Slow(t)
	files, err := filepath.Glob("testdata/script/*.txtar")
	require.NoError(t, err)
	for _, file := range long.Choose([]string{"testdata/script/start.txtar"}, files) {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txtar"), func(t *testing.T) {
			t.Parallel() // before the deadline is set, so that waiting for other scripts doesn't count
			runScriptFile(t, file)
		})
	}
}

// currentTest makes testscript run a script in the calling test, instead of a parallel subtest.
type currentTest struct{ *testing.T }

func (t currentTest) Run(_ string, script func(testscript.T)) { script(t) }
func (currentTest) Parallel()                                 {}
func (currentTest) Verbose() bool                             { return testing.Verbose() }

func runScriptFile(t *testing.T, file string) {
	t.Helper()
	testscript.RunT(currentTest{t}, testscript.Params{
		Files: []string{file},
		Setup: func(env *testscript.Env) error {
			env.Setenv(processors, os.Getenv(processors))
			fakes, err := filepath.Abs(fakeMachines)
			env.Setenv("FAKES", fakes)
			return err
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"result": takes(1, math.MaxInt, checkResult),
			"trace":  takes(1, math.MaxInt, checkTrace),
			"reach":  takes(1, 1, reach),
			"http":   takes(2, 3, askHTTP),

			"document":   takes(2, 3, document),
			"management": takes(1, 1, askManagement),

			"configure": takes(3, math.MaxInt, configure),
			"addr":      takes(2, 2, setAddr),
			"managed":   takes(1, 1, managed),
			"state":     takes(2, 3, awaitState),
			"etcd":      takes(1, 1, startEtcd),
			"expand":    takes(1, math.MaxInt, expand),
		},
		Deadline: time.Now().Add(5 * time.Minute),
	})
}

func TestDefaultsOfTheFlags(t *testing.T) {
	var cmd commandLine
	_, done, err := parse(&cmd, []string{"demo"}, streams{out: io.Discard, err: io.Discard})
	require.NoError(t, err)
	require.False(t, done)
	assert.Equal(t, demo.Options{
		Nodes: 3, Add: 1, Remove: 0, VBuckets: 1024, Replicas: 1, Docs: 100_000, ValueSize: 256, Writers: 2, Seed: 1, Managers: 1,
		Fault: "none", FaultVB: -1, AddTimeout: 2 * time.Second, Timeout: 5 * time.Minute,
	}, cmd.Demo.Options)
	assert.False(t, cmd.Demo.JSON || cmd.Demo.Hold)
	assert.Empty(t, cmd.Demo.Trace)
}

// The shortcut must not change the meaning of a command line.
func TestSingleCommandGrammarParsesLikeFullGrammar(t *testing.T) {
	long.Only(t)
	for _, line := range []string{
		"demo --json --fault none --add-timeout 3s", "status --json", "nodes", "nodes list", "abort-move orders 7", "add-back n1",
		"rebalance --keep n1,n2 --control x.sock",
	} {
		args := strings.Fields(line)
		var alone, whole commandLine
		require.True(t, parseOneCommand(&alone, args), line)
		parser, err := grammar(&whole, streams{}, nil)
		require.NoError(t, err)
		parsed, err := parser.Parse(args)
		require.NoError(t, err)
		whole.choose(parsed)
		assert.Equal(t, whole.name, alone.name)
		assert.Equal(t, whole.chosen, alone.chosen, line)
	}
	for _, line := range []string{
		"", "version", "chosen", "--version", "status --help", "status --frob",
		"Abort-Move orders 7", "abort--move orders 7", "abortmove orders 7",
	} {
		var cmd commandLine
		assert.False(t, parseOneCommand(&cmd, strings.Fields(line)), line)
		assert.Equal(t, commandLine{}, cmd, line)
	}
}

// The full grammar takes about 70 times as long, which justifies the shortcut.
func BenchmarkParsing(b *testing.B) {
	args := []string{"status", "--json"}
	b.Run("one command", func(b *testing.B) {
		for b.Loop() {
			require.True(b, parseOneCommand(new(commandLine), args))
		}
	})
	b.Run("all commands", func(b *testing.B) {
		for b.Loop() {
			parser, err := grammar(new(commandLine), streams{}, nil)
			require.NoError(b, err)
			_, err = parser.Parse(args)
			require.NoError(b, err)
		}
	})
}

func TestJSONFlagIsDetectedInInvalidCommandLine(t *testing.T) {
	for _, args := range [][]string{{"--json"}, {"demo", "--json", "--nodes", "x"}, {"demo", "--bad", "--json"}, {"demo", "--json=true"}} {
		assert.True(t, wantsJSON(args), "%q", args)
	}
	for _, args := range [][]string{{}, {"demo", "--jsonx"}, {"demo", "--json=false"}, {"demo", "--json=maybe"}, {"json"}} {
		assert.False(t, wantsJSON(args), "%q", args)
	}
}

func TestBadCommandLines(t *testing.T) {
	long.Only(t)
	for want, args := range map[string][]string{
		`--nodes 0: must be between 1 and 64`:                 {"demo", "--nodes", "0"},
		`--fault boom: must be one of `:                       {"demo", "--fault", "boom"},
		`--fault-vb -7: must be between -1`:                   {"demo", "--fault-vb", "-7"},
		`--nodes: "x" is not a whole number`:                  {"demo", "--nodes", "x"},
		`unknown flag --frob`:                                 {"demo", "--frob"},
		`unexpected argument extra`:                           {"demo", "extra"},
		`unknown flag -t, did you mean --timeout or --trace?`: {"demo", "-t"},
		`--trace /does/not/exist: open `:                      {"demo", "--trace", "/does/not/exist"},
		`--trace --hold: looks like a flag; if it`:            {"demo", "--json", "--trace", "--hold"},
		`--add-timeout: "soon" is not a time such as 30s`:     {"demo", "--add-timeout", "soon"},
	} {
		var out, errs bytes.Buffer
		if !wantsJSON(args) {
			assert.Equal(t, exitUsage, run(args, streams{out: &out, err: &errs}), "%q", args)
			assert.Empty(t, out.String(), "%q", args)
			assert.Contains(t, errs.String(), "shearpin: "+want, "%q", args)
			errs.Reset()
		}

		assert.Equal(t, exitUsage, run(append(slices.Clone(args), "--json"), streams{out: &out, err: &errs}), "%q", args)
		assert.Empty(t, errs.String(), "%q", args)
		var r demo.Result
		require.NoError(t, json.Unmarshal(out.Bytes(), &r), "%q: %s", args, out.String())
		assert.Equal(t, demo.StatusFailed, r.Status)
		require.NotNil(t, r.Error)
		assert.Contains(t, *r.Error, want)
	}
}

func TestNoCommand(t *testing.T) {
	var out, errs bytes.Buffer
	assert.Equal(t, exitUsage, run(nil, streams{out: &out, err: &errs}))
	assert.Equal(t,
		"shearpin: expected one of \"demo\", \"init\", \"certificates\", \"serve\", \"agent\", ...\nTry: shearpin --help\n", errs.String())
	assert.Empty(t, out.String())
}

// An error offers the help of the command on the line, even if names of other commands occur
// elsewhere in it.
func TestUsageErrorOffersHelpForInvokedCommand(t *testing.T) {
	long.Only(t)
	for want, lines := range map[string][][]string{
		"--help":      {{"--frob"}, {"frob"}, {"--frob", "kvnode"}, {"map", "orders", "--json"}},
		"demo --help": {{"demo", "--frob"}, {"demo", "kvnode"}, {"demo", "--trace", "kvnode", "--nodes", "0"}},
		"kvnode --help": {
			{"kvnode", "--frob"},
			{"kvnode", "demo"},
			{"kvnode", "--name", "demo", "--bucket", "x"},
			{"kvnode", "--seed", "x"},
			{"kvnode", "--json"},
		},
	} {
		for _, args := range lines {
			var out, errs bytes.Buffer
			assert.Equal(t, exitUsage, run(args, streams{out: &out, err: &errs}), "%q", args)
			assert.Empty(t, out.String(), "%q", args)
			assert.Contains(t, errs.String(), "\nTry: shearpin "+want+"\n", "%q", args)
		}
	}
}

func TestHelpAndVersionAreNotErrors(t *testing.T) {
	for _, args := range [][]string{{"--help"}, {"demo", "--help"}, {"--version"}, {"help"}, {"help", "nodes", "add"}, {"version"}} {
		var out bytes.Buffer
		assert.Equal(t, exitComplete, run(args, streams{out: &out, err: os.Stderr}), "%q", args)
		assert.Contains(t, out.String(), "shearpin", "%q", args)
	}
}

// The manual leaves commands and flags to --help, so each needs a description there.
func TestEveryCommandAndFlagHasHelp(t *testing.T) {
	parser, err := grammar(&commandLine{}, streams{out: io.Discard, err: io.Discard}, func(int) {})
	require.NoError(t, err)
	leaves := parser.Model.Leaves(true)
	require.NotEmpty(t, leaves)
	for _, leaf := range leaves {
		for command := leaf; command != nil; command = command.Parent {
			assert.NotEmpty(t, command.Help, command.Path())
			for _, flag := range command.Flags {
				assert.True(t, flag.Hidden || flag.Help != "", "%s --%s", command.Path(), flag.Name)
			}
			for _, argument := range command.Positional {
				assert.NotEmpty(t, argument.Help, "%s %s", command.Path(), argument.Name)
			}
		}
	}
}

func TestTheReferenceListsTheExitStatuses(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference.md")
	require.NoError(t, err)
	_, section, found := strings.Cut(string(page), "### Exit statuses")
	require.True(t, found)
	section, _, _ = strings.Cut(section, "\n## ")
	var statuses []int
	for line := range strings.Lines(section) {
		cell, _, _ := strings.Cut(strings.TrimPrefix(line, "| "), " |")
		if status, err := strconv.Atoi(cell); err == nil {
			statuses = append(statuses, status)
		}
	}
	assert.Equal(t, []int{exitComplete, exitFailed, exitUsage, exitStopped, exitUnreachable}, statuses)
}
