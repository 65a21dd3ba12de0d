package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
	"github.com/shearpin/shearpin/test/long"
)

// playbook runs commands in this process, against a cluster with agents.
type playbook struct {
	*faultyCluster
	scratch string
	// onUsers is called when an agent gets the privileges of all users.
	onUsers atomic.Pointer[func(ctx context.Context, privileges string)]
}

func newPlaybook(t *testing.T) *playbook {
	t.Helper()
	long.Only(t)
	t.Parallel()
	p := &playbook{scratch: t.TempDir(), faultyCluster: &faultyCluster{
		t: t, dir: shortDir(t), faults: fault.NewScript(1), rest: quiet + "buckets: [{name: orders, vbuckets: 8, replicas: 1}]\n",
	}}
	require.NoError(t, os.WriteFile(filepath.Join(p.scratch, "password"), []byte("a long password"), 0o600))
	text := p.rest + "nodes:\n"
	for i := range 5 {
		node := p.startNode(i, "")
		if p.nodes = append(p.nodes, node); i >= 3 {
			continue
		}
		agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
			Node: node.Name(), Engine: node.Addr(), Listen: "127.0.0.1:0", State: filepath.Join(p.dir, node.Name()+".state"),
			SetUsers: func(ctx context.Context, _, privileges []byte) error {
				if hook := p.onUsers.Load(); hook != nil {
					(*hook)(ctx, string(privileges))
				}
				return nil
			},
		})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, agent.Close(context.WithoutCancel(t.Context()))) })
		text += fmt.Sprintf("  - {name: %s, addr: %q, agent: %q}\n", node.Name(), node.Addr(), agent.Addr())
	}
	require.NoError(t, os.WriteFile(filepath.Join(p.dir, "cluster.yaml"), []byte(text), 0o600))
	p.start()
	p.must("wait --healthy --buckets orders --timeout 2m")
	for i := range 16 {
		p.must(fmt.Sprintf("set orders key%d value --durable", i))
	}
	return p
}

// words completes a line, with --json if asJSON is set and the command has that flag.
func (p *playbook) words(line string, asJSON bool) []string {
	words := strings.Fields(strings.NewReplacer("$DIR", p.scratch, "$n3", p.nodes[3].Addr(), "$n4", p.nodes[4].Addr()).Replace(line))
	hasManager := !slices.Contains(words, "--config") && !withoutConfig.MatchString(line)
	if hasManager {
		words = append(words, "--config", filepath.Join(p.dir, "cluster.yaml"))
	}
	if hasManager && asJSON {
		words = append(words, "--json")
	}
	return words
}

var withoutConfig = regexp.MustCompile(`^(certificates|backup (list|check|show)|completion|man|demo)\b`)

// enter runs a line as [playbook.words] completes it.
func (p *playbook) enter(line string, asJSON bool) (printed string, status int) {
	out := new(log)
	status = run(p.words(line, asJSON), streams{in: strings.NewReader(""), out: out, err: out})
	p.t.Logf("$ shearpin %s\n%s", line, out)
	return out.String(), status
}

func (p *playbook) must(lines string) (printed string) {
	p.t.Helper()
	for line := range strings.SplitSeq(lines, " && ") {
		if line != "" {
			var status int
			printed, status = p.enter(line, false)
			require.Equal(p.t, exitComplete, status, line)
		}
	}
	return printed
}

// expect runs a line that succeeds if refusal is empty, and is otherwise refused with that text.
func (p *playbook) expect(line, refusal string) {
	p.t.Helper()
	printed, status := p.enter(line, true)
	if refusal == "" {
		assert.Equal(p.t, exitComplete, status, line)
	} else if assert.Equal(p.t, exitFailed, status, line) {
		assert.Contains(p.t, printed, refusal)
	}
}

func (r repetition) check(p *playbook, command string) {
	p.must(r.given)
	if r.twice != "" {
		p.expect(command+" "+r.twice, r.refusal)
		p.expect(command+" "+r.twice, r.refusal+r.again)
	}
	var both sync.WaitGroup
	var losers atomic.Int32
	for _, args := range r.pair {
		both.Go(func() {
			switch {
			case args == "":
			case r.loser == "":
				p.expect(command+" "+args, r.refusal)
			default:
				if printed, status := p.enter(command+" "+args, true); status != exitComplete {
					assert.Contains(p.t, printed, r.loser)
					assert.EqualValues(p.t, 1, losers.Add(1), "both were refused")
				}
			}
		})
	}
	both.Wait()
	printed := p.must(r.then)
	assert.Regexp(p.t, r.shows, printed)
	if r.lacks != "" {
		assert.NotRegexp(p.t, r.lacks, printed)
	}
}

func TestEveryChangingCommandCanBeRepeatedAndRunBesideAnother(t *testing.T) {
	t.Parallel()
	for command, rows := range repetitions {
		for _, row := range rows {
			t.Run(command, func(t *testing.T) { row.check(newPlaybook(t), command) })
		}
	}
}

func TestEveryCommandHasARowInTheTableOfRepetitions(t *testing.T) {
	parser, err := grammar(new(commandLine), streams{}, func(int) {})
	require.NoError(t, err)
	var commands []string
	for _, leaf := range parser.Model.Leaves(true) {
		commands = append(commands, strings.TrimPrefix(leaf.FullPath(), "shearpin "))
	}
	listed := slices.Concat(slices.Collect(maps.Keys(repetitions)), slices.Collect(maps.Keys(exclusive)), needEtcd, readOnly)
	assert.ElementsMatch(t, commands, listed)
	for command, rows := range repetitions {
		assert.True(t, slices.ContainsFunc(rows, func(r repetition) bool { return r.twice != "" }), "%s is never repeated", command)
		assert.True(t, slices.ContainsFunc(rows, func(r repetition) bool { return r.pair[1] != "" }), "%s has no pair", command)
	}
}

func TestCommandsForMachinesExcludeEachOther(t *testing.T) {
	scratch := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(scratch, "password"), nil, 0o600))
	folder, err := os.Open(scratch)
	require.NoError(t, err)
	defer folder.Close()
	require.NoError(t, filelock.Try(folder, errPlanRunning))
	for command, args := range exclusive {
		out := new(log)
		words := strings.Fields(command + " " + strings.ReplaceAll(args, "$DIR", scratch) + " --folder " + scratch)
		assert.Equal(t, exitFailed, run(words, streams{in: strings.NewReader(""), out: out, err: out}), command)
		assert.Contains(t, out.String(), errPlanRunning.Error(), command)
	}
}

func TestAChangeOfUsersIsNotJudgedByALaterOne(t *testing.T) {
	p := newPlaybook(t)
	arrived, releaseSecond := make(chan struct{}, 16), make(chan struct{})
	p.onUsers.Store(new(func(ctx context.Context, privileges string) {
		if strings.Contains(privileges, "second") {
			select {
			case <-releaseSecond:
			case <-ctx.Done():
			}
			return
		}
		arrived <- struct{}{}
		assert.Eventually(t, func() bool {
			listed, _ := p.enter("users", true)
			return strings.Contains(listed, "second")
		}, within, slow)
	}))
	var first, second sync.WaitGroup
	first.Go(func() { p.expect("users add first --role data_reader:*", "") })
	for range 3 {
		<-arrived
	}
	second.Go(func() { p.expect("users add second --role data_reader:*", "") })
	first.Wait()
	close(releaseSecond)
	second.Wait()
}

func TestIfNotExistsNamesDifferencesAndKeepsPasswords(t *testing.T) {
	p := newPlaybook(t)
	assert.Contains(t, p.must("users add app --role data_reader:orders --if-not-exists"), "The password of app")
	var deliveries atomic.Int32
	p.onUsers.Store(new(func(context.Context, string) { deliveries.Add(1) }))
	again := p.must("users add app --role data_reader[orders:*:*] --if-not-exists")
	assert.Contains(t, again, "keeps its password")
	assert.NotContains(t, again, "The password of app")
	assert.Zero(t, deliveries.Load())

	p.must("buckets edit orders --quota 300MiB --max-ttl 1d --yes")
	same := p.must("buckets create orders --max-ttl 24h --kind couchbase --backend couchstore --if-not-exists")
	assert.Contains(t, same, "already exists")
	for line, difference := range map[string]string{
		"users add app --role data_writer:orders":         "the roles [data_reader:orders] instead of [data_writer:orders]",
		"users add other --role data_reader[orders:shop]": `"code":"bad_request"`,
		"buckets create orders --quota 256MiB":            "quota 300MiB instead of 256MiB",
		"buckets create orders --replicas 0 --vbuckets 4": "vbuckets 8 instead of 4; replicas 1 instead of 0",
		"buckets create orders --max-ttl none":            "max_ttl 1d instead of none",
		"buckets create orders --kind ephemeral":          "kind persistent instead of ephemeral",
		"buckets create orders --max-ttl soon":            "soon",
		"buckets create other --replicas 9":               `"code":"bad_request"`,
		"nodes add n0=$n3":                                "instead of " + p.nodes[3].Addr(),
	} {
		p.expect(line+" --if-not-exists", difference)
	}
}

func TestARepeatedChangeOfCollectionsDoesNotClaimThatNothingIsPending(t *testing.T) {
	p := newPlaybook(t)
	for _, line := range []string{"collections create orders shop --if-not-exists", "collections delete orders shop --yes --if-exists"} {
		for _, want := range []string{`{"pending": false}`, `{}`} {
			printed, _ := p.enter(line, true)
			assert.JSONEq(t, want, regexp.MustCompile(`,?"cluster":\{.*?\}`).ReplaceAllString(printed, ""), line)
		}
	}
}

func TestIfExistsDoesNotTakeAWrongURLForAMissingObject(t *testing.T) {
	manager := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusNotFound)
		problem := &client.Problem{Code: client.CodeNotFound, Text: "there is no " + r.Method + " " + r.URL.Path, Field: "path"}
		assert.NoError(t, json.NewEncoder(w).Encode(client.Refusal{Error: problem}))
	}))
	defer manager.Close()
	token := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("a token that is long enough"), 0o600))
	for _, line := range []string{"buckets delete b --yes", "users remove shop", "collections delete b shop --yes", "nodes remove n0"} {
		words, out := append(strings.Fields(line), "--if-exists", "--control", manager.URL+"/wrong", "--token-file", token), new(log)
		assert.Equal(t, exitFailed, run(words, streams{in: strings.NewReader(""), out: out, err: out}), line)
		assert.Contains(t, out.String(), "there is no ")
	}
}

func TestGetAndSetTakeACollection(t *testing.T) {
	rc := inDrill(t, 2, "--replicas 1")
	rc.run("collections create orders shop")
	rc.run("collections create orders shop.carts")
	rc.run("set orders key outside")
	assert.Contains(t, rc.fails("get orders key --collection shop.carts"), `no document "key" in shop.carts`)
	rc.run("set orders key inside --collection shop.carts --durable")
	assert.Equal(t, "inside", rc.run("get orders key --collection shop.carts"))
	assert.Equal(t, "outside", rc.run("get orders key --collection _default._default"))
	assert.Contains(t, rc.fails("get orders key --collection shop.other"), `no collection "shop.other"`)
	assert.Contains(t, rc.fails("set orders key value --collection other.carts"), `no collection "other.carts"`)
}

func TestEveryChangeOfUsersAndNodesSaysWhetherItChangedAnything(t *testing.T) {
	p := newPlaybook(t)
	lines := []string{
		"users add app --role data_reader:* --if-not-exists", "users edit app --role data_writer[orders]",
		"users password app --keep-old --password-file $DIR/password", "users password app --drop-old", "users remove app --if-exists",
		"nodes add n3=$n3", "nodes add n4=$n4 --if-not-exists", "nodes edit n3 --weight 2", "nodes remove n3 --if-exists",
		"nodes retire n4",
	}
	for _, line := range lines {
		for _, changed := range []bool{true, false} {
			assert.Contains(t, p.must(line+" --json"), fmt.Sprintf(`"changed":%t`, changed), line)
		}
	}
	assert.Contains(t, p.must("nodes edit n0="+p.nodes[0].Addr()+" --json"), `"changed":false}]`)
	for _, c := range everyCommand(t) {
		if group, _, _ := strings.Cut(c.name, " "); (group == "users" || group == "nodes") && !c.isReadOnly() {
			assert.True(t, slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, c.name) }), c.name)
		}
	}
}

func TestNoCommandPrintsNullForAnEmptyList(t *testing.T) {
	p := newPlaybook(t)
	assert.Equal(t, "[]\n", p.must("buckets acknowledge-loss orders --json"))
	p.must("buckets delete orders --yes")
	assert.Equal(t, "[]\n", p.must("reports --json"))
	for _, c := range everyCommand(t) {
		if c.isReadOnly() && c.hasFlag("control") && len(c.node.Positional) == 0 {
			printed, _ := p.enter(c.line, true)
			assert.NotEqual(t, "null\n", printed, c.name)
		}
	}
}

func TestTheSnapshotsOfAFileSystemAreNotTakenForBackups(t *testing.T) {
	p := newPlaybook(t)
	addSnapshots := func(dirs ...string) {
		for _, dir := range dirs {
			require.NoError(t, os.MkdirAll(filepath.Join(p.scratch, dir, ".snapshot", "1"), 0o700))
		}
	}
	addSnapshots("one", "all", "all/clusters", "all/buckets")
	p.must("buckets create .hidden --vbuckets 4 && set .hidden key value --durable")
	p.must("backup create orders $DIR/one && backup create-cluster $DIR/all")
	checked := p.must("backup check $DIR/all")
	assert.Contains(t, checked, ".hidden")
	assert.NotContains(t, checked, "snapshot")
	p.must("buckets flush orders --yes && buckets delete .hidden --yes")
	assert.NotContains(t, p.must("backup restore-cluster $DIR/all"), "snapshot")
	assert.Equal(t, "value", p.must("get .hidden key"))
}
