package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// log is a writer that tests wait on: found is closed when the text has been written.
type log struct {
	mu    sync.Mutex
	text  bytes.Buffer
	await string
	found chan struct{}
}

func newLog(await string) *log { return &log{await: await, found: make(chan struct{})} }

func (l *log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Write(p)
	if l.await != "" && strings.Contains(l.text.String(), l.await) {
		l.await = ""
		close(l.found)
	}
	return len(p), nil
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// runningCommand is a run of the program inside the test process.
type runningCommand struct {
	signals  chan os.Signal
	out, err *log
	status   chan int
}

// start runs the program; found is closed once its output for people contains text.
func start(text string, args ...string) *runningCommand {
	rc := &runningCommand{signals: make(chan os.Signal, 2), out: newLog(""), err: newLog(text), status: make(chan int, 1)}
	go func() { rc.status <- run(args, streams{out: rc.out, err: rc.err, signals: rc.signals}) }()
	return rc
}

func (rc *runningCommand) wait(t *testing.T) int {
	t.Helper()
	select {
	case status := <-rc.status:
		return status
	case <-time.After(time.Minute):
		require.FailNow(t, "the program does not end", "out: %s\nerr: %s", rc.out, rc.err)
	}
	return 0
}

func (rc *runningCommand) reached(t *testing.T) {
	t.Helper()
	select {
	case <-rc.err.found:
	case status := <-rc.status:
		require.FailNow(t, "the program ended before that", "status %d\nout: %s\nerr: %s", status, rc.out, rc.err)
	case <-time.After(time.Minute):
		require.FailNow(t, "the program does not get there", "out: %s\nerr: %s", rc.out, rc.err)
	}
}

func (rc *runningCommand) result(t *testing.T) demo.Result {
	t.Helper()
	var r demo.Result
	require.NoError(t, json.Unmarshal([]byte(rc.out.String()), &r), "%s", rc.out)
	return r
}

func TestTheHoldFlagLetsClientsCheckAcknowledgedWrites(t *testing.T) {
	long.Only(t)
	rc := start(`"nodes":[`, "demo", "--json", "--hold", "--vbuckets", "8", "--docs", "200", "--nodes", "2")
	rc.reached(t)
	assert.Equal(t, demo.StatusComplete, rc.result(t).Status, "the result does not wait for the interrupt")

	var held demo.Held
	lines := strings.Split(strings.TrimSpace(rc.err.String()), "\n")
	require.NoError(t, json.Unmarshal([]byte(lines[len(lines)-1]), &held))
	require.Len(t, held.Nodes, 3)
	require.Len(t, held.Map, 8)

	nodes := make(map[string]*kv.Client)
	for _, node := range held.Nodes {
		client, err := kv.Connect(t.Context(), kv.Endpoint{
			Node: node.Name, Addr: node.Addr, Credentials: kv.Credentials{User: held.User, Password: held.Password},
		}, held.Bucket)
		require.NoError(t, err)
		defer func() { assert.NoError(t, client.Close()) }()
		nodes[node.Name] = client
	}
	acked, err := os.ReadFile(held.Acked)
	require.NoError(t, err)
	docs := 0
	for line := range bytes.Lines(acked) {
		var doc struct{ Key, Value string }
		require.NoError(t, json.Unmarshal(line, &doc))
		vb := vbmap.VBucketOf(doc.Key, len(held.Map))
		item, err := nodes[held.Map[vb][0]].Get(t.Context(), vb, doc.Key)
		require.NoError(t, err)
		require.Equal(t, doc.Value, string(item.Value))
		docs++
	}
	assert.Equal(t, 200, docs)

	rc.signals <- os.Interrupt
	assert.Equal(t, exitComplete, rc.wait(t))
	assert.NoFileExists(t, held.Acked)
	_, err = kv.Connect(t.Context(), kv.Endpoint{Addr: held.Nodes[0].Addr}, "")
	assert.Error(t, err, "the nodes are gone")
}

func TestFirstInterruptStopsCleanly(t *testing.T) {
	rc := start("loading documents: 0 of", "demo", "--json", "--docs", "2000000", "--vbuckets", "8")
	rc.reached(t)
	rc.signals <- os.Interrupt
	assert.Equal(t, exitFailed, rc.wait(t))
	r := rc.result(t)
	assert.Equal(t, demo.StatusFailed, r.Status)
	assert.Contains(t, *r.Error, "interrupted while loading documents")
}

func TestInterruptStopsTheRebalance(t *testing.T) {
	long.Only(t)
	rc := start("rebalance, moves: 0 of", "demo", "--json", "--docs", "500", "--vbuckets", "16",
		"--fault", "no-add-response", "--add-timeout", "1m", "--timeout", "2m")
	rc.reached(t)
	rc.signals <- os.Interrupt
	assert.Equal(t, exitFailed, rc.wait(t))
	r := rc.result(t)
	assert.Contains(t, *r.Error, "interrupted while rebalancing to n0")
	require.Len(t, r.Rebalances, 1)
	assert.Equal(t, "stopped", r.Rebalances[0].Outcome)
}

func TestSecondInterruptQuitsAtOnce(t *testing.T) {
	rc := start("loading documents: 0 of", "demo", "--json", "--docs", "2000000", "--vbuckets", "8")
	rc.reached(t)
	rc.signals <- os.Interrupt
	rc.signals <- os.Interrupt
	assert.Equal(t, exitFailed, rc.wait(t))
	assert.Contains(t, *rc.result(t).Error, "interrupted twice")
}

func TestTimeoutBoundsTheRun(t *testing.T) {
	long.Only(t)
	rc := start("", "demo", "--json", "--docs", "2000000", "--vbuckets", "8", "--timeout", "1s", "--add-timeout", "500ms")
	assert.Equal(t, exitFailed, rc.wait(t))
	r := rc.result(t)
	assert.Regexp(t, `^--timeout 1s ran out while (starting 3 nodes, 8 vbuckets, 1 replica|loading documents)$`, *r.Error)
	assert.Contains(t, r.Failures, "documents: not all were read back")
	assert.Contains(t, r.Failures, "rebalance 1: expected complete, did not run")
}

func TestTheDemoPrintsPlainLinesWithoutJSON(t *testing.T) {
	long.Only(t)
	var out, errs bytes.Buffer
	status := run([]string{"demo", "--docs", "100", "--vbuckets", "8"}, streams{out: &out, err: &errs})
	assert.Equal(t, exitComplete, status)
	assert.Empty(t, errs.String())
	var lines []string
	for scan := bufio.NewScanner(&out); scan.Scan(); {
		assert.NotContains(t, scan.Text(), "\r", "no bar where nothing can be redrawn")
		lines = append(lines, scan.Text())
	}
	assert.Equal(t, "starting 3 nodes, 8 vbuckets, 1 replica", lines[0])
	assert.Contains(t, lines, "adding node n3")
	assert.Regexp(t, `^Result        complete, in \d+\.\d s$`, lines[len(lines)-1])
}

func TestTraceThatCannotBeWrittenIsAFailure(t *testing.T) {
	long.Only(t)
	// A pipe without a reader breaks at the first write.
	r, w, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, r.Close())
	var out bytes.Buffer
	cmd := demoCommand{JSON: true}
	var parsed commandLine
	_, _, err = parse(&parsed, []string{"demo", "--docs", "100", "--vbuckets", "8"}, streams{out: io.Discard, err: io.Discard})
	require.NoError(t, err)
	cmd.Options = parsed.Demo.Options
	status := cmd.show(w, streams{out: &out, err: io.Discard})
	assert.Equal(t, exitFailed, status)
	assert.Contains(t, out.String(), "--trace")
}
