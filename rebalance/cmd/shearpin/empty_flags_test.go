package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// harmlessIfEmpty are the exceptions that the reference lists, besides --reason.
var harmlessIfEmpty = []string{
	"nodes add --agent", "nodes add --external", "nodes edit --agent", "nodes edit --external", "nodes edit --group",
}

func TestEveryChangingCommandRefusesAnEmptyFlag(t *testing.T) {
	long.Only(t)
	all := everyCommand(t)
	for _, c := range all { // these only change something with a flag
		if flag := map[string]string{"engine": "--hand-over", "plan": "--out plan.json"}[c.name]; flag != "" {
			all = append(all, sample{c.name + " " + flag, c.node, c.line + " " + flag})
		}
	}
	production := newDecoy(t, "production", "1")
	for _, c := range slices.DeleteFunc(all, sample.isReadOnly) {
		t.Run(c.name, func(t *testing.T) {
			production.enterFolder(t, false)
			for _, flag := range c.node.Flags {
				name := "--" + flag.Name
				if flag.IsBool() {
					continue
				}
				for _, words := range [][]string{{name, ""}, {name + "="}} {
					if name == "--reason" || slices.Contains(harmlessIfEmpty, c.name+" "+name) {
						t.Run(name, func(t *testing.T) { // with its own cluster, which a request may still reach later
							newDecoy(t, "production", "1").enterFolder(t, false)
							_, stderr, _ := enter(c.line, words...)
							assert.NotContains(t, stderr, name, "%q", words)
						})
						continue
					}
					_, stderr, status := enter(c.line, words...)
					assert.Equal(t, exitUsage, status, "%q", words)
					assert.Contains(t, stderr, "shearpin: "+name, "%q", words)
					assert.Zero(t, production.touched.Load()+production.asked.Load(), "%q has reached the cluster", words)
				}
			}
		})
	}
}

func TestAnEmptyFlagIsFoundWhereverItStands(t *testing.T) {
	newDecoy(t, "production", "1").enterFolder(t, false)
	for _, words := range [][]string{
		{"rebalance", "--remove", "", "--remove", "n1"},
		{"rebalance", "--remove=", "--remove=n1", "--json"},
		{"buckets", "flush", "--config", "", "orders", "--yes"},
		{"auto-failover", "--after", "1m", "--config", ""},
		{"set", "--collection", "", "--", "orders", "key", "value"},
	} {
		_, stderr, status := enter("", words...)
		assert.Equal(t, exitUsage, status, "%q", words)
		assert.Contains(t, stderr, "must not be empty", "%q", words)
	}
}

func TestEmptyValuesThatAreHarmlessKeepWorking(t *testing.T) {
	production := newDecoy(t, "production", "1")
	production.enterFolder(t, false)
	for _, name := range []string{"SHEARPIN_CONTROL", "SHEARPIN_TOKEN_FILE", "SHEARPIN_CA", "SHEARPIN_WAIT_VERBOSE"} {
		t.Setenv(name, "")
	}
	for _, words := range [][]string{
		{"wait", "--idle"},
		{"status", "--config", ""},
		{"plan", "--remove", ""},
		{"janitor", "--reason", ""},
		{"janitor", "--reason=--config="},
		{"janitor", "--reason", "--no-such-flag"},
		{"nodes", "edit", "n0", "--agent", ""},
		{"set", "orders", "key", "--timeout=1s", ""},
	} {
		before := production.touched.Load() + production.asked.Load()
		_, stderr, status := enter("", words...)
		assert.NotEqual(t, exitUsage, status, "%q: %s", words, stderr)
		assert.Greater(t, production.touched.Load()+production.asked.Load(), before, "%q", words)
	}
}

func TestTheReferenceListsTheFlagsThatMayBeEmpty(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference.md")
	require.NoError(t, err)
	for _, exception := range harmlessIfEmpty {
		command, flag, _ := strings.Cut(exception, " --")
		assert.Regexp(t, "(?m)^\\| `"+command+"` \\|.*`--"+flag+"`", string(page))
	}
}

// A shell drops an empty variable without quotes, so the flag takes the next word as its value.
func TestAFlagDoesNotSwallowAnotherFlag(t *testing.T) {
	production := newDecoy(t, "production", "1")
	production.enterFolder(t, false)
	for _, words := range [][]string{
		{"failover", "n1", "--reason", "--check"},
		{"janitor", "--reason", "--config=staging"},
	} {
		_, stderr, status := enter("", words...)
		assert.Equal(t, exitUsage, status, "%q", words)
		assert.Contains(t, stderr, "--reason", "%q", words)
	}
	assert.Zero(t, production.touched.Load()+production.asked.Load())
}
