package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/test/long"
)

// withoutCluster are the commands that work on this machine alone, or that are services.
var withoutCluster = []string{
	"demo", "init", "certificates", "relist", "serve", "agent", "engine", "kvnode", "completion", "man",
	"backup list", "backup check", "backup show", "store recover",
	"machines cancel", "machines seal", "machines step check-nodes", "machines step had-backups",
}

// clusterCommands are the other commands, with the forms that work without a manager.
func clusterCommands(t *testing.T) (all []sample) {
	t.Helper()
	for _, c := range everyCommand(t) {
		if !slices.Contains(withoutCluster, c.name) {
			all = append(all, c)
		}
		if c.hasFlag("standalone") {
			all = append(all, sample{c.name + " --standalone", c.node, c.line + " --standalone"})
		}
	}
	return all
}

func (c sample) followsVariable() bool {
	return c.hasFlag("control") && !strings.HasSuffix(c.name, "--standalone")
}

func TestNoCommandChangesAnotherClusterThanThatOfTheVariable(t *testing.T) {
	for _, c := range clusterCommands(t) {
		t.Run(c.name, func(t *testing.T) {
			production, staging := newDecoy(t, "production", "1"), newDecoy(t, "staging", "2")
			production.enterFolder(t, false)
			t.Setenv("SHEARPIN_CONTROL", staging.socket)
			_, stderr, status := enter(c.line)
			switch {
			case c.followsVariable():
				assert.Positive(t, staging.asked.Load()+staging.touched.Load(), stderr)
				assert.Zero(t, production.asked.Load()+production.touched.Load())
				return
			case c.isReadOnly() || strings.HasPrefix(c.name, "backup create"):
				assert.Regexp(t, `^warning: .*SHEARPIN_CONTROL.*"staging".*"production"`, stderr)
			default:
				assert.Regexp(t, `^shearpin: .*SHEARPIN_CONTROL.*"staging".*"production".*Nothing has changed`, stderr)
				assert.Equal(t, exitUsage, status)
				assert.Zero(t, production.touched.Load())
			}
			assert.Zero(t, staging.touched.Load())
		})
	}
}

func TestEveryCommandGoesAheadIfItsClusterIsCertain(t *testing.T) {
	long.Only(t)
	for _, c := range slices.DeleteFunc(clusterCommands(t), sample.followsVariable) {
		t.Run(c.name, func(t *testing.T) {
			production, staging := newDecoy(t, "production", "1"), newDecoy(t, "staging", "2")
			production.enterFolder(t, false)
			t.Setenv("SHEARPIN_TOKEN_FILE", "cluster/n0/token")
			flag := "--config cluster.yaml"
			if c.hasFlag("folder") {
				flag = "--folder cluster"
			}
			for variable, flags := range map[string]string{
				staging.socket: flag, production.socket: "", production.url: "", newDecoy(t, "its other name", "1").socket: "",
			} {
				t.Setenv("SHEARPIN_CONTROL", variable)
				_, stderr, _ := enter(c.line + " " + flags)
				assert.NotContains(t, stderr, "SHEARPIN_CONTROL")
				assert.NotContains(t, stderr, "Try: shearpin")
			}
			assert.Zero(t, staging.asked.Load()+staging.touched.Load())
		})
	}
}

func TestAWriteIsRefusedUnlessTheVariableIsKnownToMeanItsCluster(t *testing.T) {
	const set, refusal = "set orders key value --timeout 1ms", "can't follow SHEARPIN_CONTROL"
	production, staging := newDecoy(t, "production", "1"), newDecoy(t, "staging", "2")
	stderrOf := func(variable, line string, words ...string) string {
		t.Setenv("SHEARPIN_CONTROL", variable)
		_, stderr, _ := enter(line, words...)
		return stderr
	}
	production.enterFolder(t, false)
	assert.Contains(t, stderrOf("nobody.sock", set), "the cluster of SHEARPIN_CONTROL=nobody.sock can't be identified")
	assert.Contains(t, stderrOf(production.url, set), refusal, "it has no token")
	assert.NotContains(t, stderrOf(staging.socket, set+" --node "+production.node), refusal)
	assert.Contains(t, stderrOf(staging.socket, "backup restore-cluster backups --node "+staging.node), refusal, "it needs a manager")
	assert.Regexp(t, "^warning: .*"+refusal, stderrOf(staging.socket, "backup restore backups orders --dry-run --timeout 1ms"))
	assert.Regexp(t, "^warning: .*"+refusal, stderrOf(staging.socket, "get orders key --timeout 1ms", "--config", ""))
	assert.Contains(t, stderrOf("", "buckets adopt orders --standalone --control "+staging.socket), "cannot be combined with --control")

	t.Setenv("SHEARPIN_CONTROL", staging.socket)
	stdout, _, _ := enter(set + " --json")
	assert.Regexp(t, `^\{"error":\{"code":"bad_request".*`+refusal, stdout)

	require.NoError(t, os.Remove(production.socket))
	assert.NotContains(t, stderrOf(production.socket, set), refusal, "writes need no manager")
	assert.Contains(t, stderrOf(staging.socket, set), "the cluster of cluster.yaml can't be identified")

	// The machine with production's folder runs staging's manager, and both use the package's path.
	production.socket = staging.socket
	production.enterFolder(t, true)
	assert.Contains(t, stderrOf(staging.socket, set), refusal)
	assert.NotContains(t, stderrOf(production.url+"/", set), refusal)
}

// overwriting are the commands that delete or overwrite documents, besides those that can ask for
// confirmation.
var overwriting = []string{"set", "backup restore", "backup restore-cluster", "promote"}

func TestEveryCommandThatDeletesDataNamesItsClusterInTheResult(t *testing.T) {
	t.Parallel()
	const emptied = " && buckets flush orders --yes"
	// The other commands need a fault to succeed. They print their results in the same way.
	rows := map[string]repetition{
		"buckets edit":           {twice: "orders --max-ttl 1h --yes"},
		"backup restore-cluster": {given: "backup create-cluster $DIR/b" + emptied, twice: "$DIR/b"},
	}
	for _, c := range everyCommand(t) {
		if !slices.Contains(overwriting, c.name) && (!c.hasFlag("yes") || c.hasFlag("folder")) {
			continue
		}
		row, isListed := rows[c.name]
		if !isListed {
			row = repetitions[c.name][0]
		}
		for _, asJSON := range []bool{false, true} {
			if row.refusal != "" {
				continue
			}
			t.Run(c.name, func(t *testing.T) {
				p := newPlaybook(t)
				var status, result struct{ Cluster struct{ UUID, Name string } }
				require.NoError(t, json.Unmarshal([]byte(p.must("status --json")), &status))
				p.must(row.given)
				printed, exit := p.enter(c.name+" "+row.twice, asJSON)
				require.Equal(t, exitComplete, exit)
				if !asJSON {
					assert.Contains(t, printed, `in the cluster "`+status.Cluster.Name+`" (`+filepath.Join(p.dir, "cluster.yaml")+"):\n")
					return
				}
				lines := strings.Split(strings.TrimSpace(printed), "\n")
				require.NoError(t, json.Unmarshal([]byte(lines[len(lines)-1]), &result))
				assert.Equal(t, status, result)
			})
		}
	}
}

func TestEveryQuestionNamesTheCluster(t *testing.T) {
	for _, c := range everyCommand(t) {
		if !c.hasFlag("yes") || c.hasFlag("folder") { // the plans for machines list their addresses
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			staging := newDecoy(t, "staging", "2")
			staging.refusal.Store(new(client.CodeNotConfirmed))
			staging.enterFolder(t, false)
			t.Setenv("SHEARPIN_CONTROL", staging.socket)
			_, stderr, _ := enter(strings.Replace(c.line, "--replicas 1", "--max-ttl 1h", 1))
			assert.Contains(t, stderr, `in the cluster "staging" (SHEARPIN_CONTROL=`+staging.socket+"): refused by staging; --yes does it")
		})
	}
}
