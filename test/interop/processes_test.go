package interop

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/support/realtime"
)

var (
	kills     = flag.Int("kills", 2, "how often the manager is killed, and a node")
	killsSeed = flag.Uint64("kills-seed", 1, "decides when, and whom")
	freeze    = flag.Duration("freeze", 2*time.Second, "how long a node is frozen")
	engine    = flag.String("engine", "", "the daemon of a real engine (memcached) to use for the nodes, in place of shearpin kvnode")
	built     = flag.String("shearpin", "",
		"a shearpin to test, in place of building this one; with an older one, see what a test finds there")
)

// killTimeout is the timeout for anything that a test with processes waits for.
const killTimeout = 2 * time.Minute

// processCluster is a cluster of processes: four nodes with disks, which all hold the
// bucket, and a manager.
type processCluster struct {
	t       testing.TB
	dir     string
	rng     *rand.Rand
	nodes   []*process
	manager *process
	works   int // how often durable writers were started
	slow    atomic.Pointer[slowness]
}

// process is a program that can be killed and restarted. It runs under a shell that kills it when
// lifeline is closed, which also happens if the test itself is killed, so nothing is left running.
type process struct {
	cluster *processCluster
	name    string
	addr    string // of a node
	// command is the program and its arguments. It can be used when the file ready exists and is
	// not empty.
	command  []string
	ready    string
	dir      string
	env      []string
	log      *os.File
	cmd      *exec.Cmd
	lifeline io.WriteCloser
	// receipts has a byte for each signal that the shell has sent.
	receipts io.Reader
	// slowLink is in front of its port, if links are slow. It refuses connections while
	// the process is down.
	slowLink *link
}

// untilEOF runs a program until standard input ends. The program gets only the signals whose names
// are written there.
const untilEOF = `trap '' HUP INT TERM; "$@" >&2 & while read -r signal; do kill -"$signal" $!; echo; done; kill -9 $! 2>&-; wait $!`

func newProcessCluster(t *testing.T) *processCluster {
	t.Helper()
	pc := newEmptyCluster(t)
	for i := range 4 {
		name := fmt.Sprintf("n%d", i)
		addr := freeAddress(t)
		node := pc.node(name, addr)
		node.addr = addr
		pc.nodes = append(pc.nodes, node)
		node.start()
	}
	pc.manage(user, fmt.Sprintf("buckets: [{name: %s, vbuckets: %d, replicas: 2}]\n", bucketName, vbuckets))
	return pc
}

// newEmptyCluster has no processes yet.
func newEmptyCluster(t *testing.T) *processCluster {
	t.Helper()
	pc := &processCluster{t: t, dir: t.TempDir(), rng: rand.New(rand.NewPCG(*killsSeed, 0))}
	t.Cleanup(func() {
		if t.Failed() {
			pc.dumpLogs()
		}
	})
	pc.build()
	return pc
}

// scratch is a folder that lasts for all tests.
var scratch string

func TestMain(m *testing.M) {
	var err error
	if scratch, err = os.MkdirTemp("", "interop"); err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(scratch) }() // it is temporary anyway
	m.Run()
}

// program is the path of the command, which is built only once.
var program = sync.OnceValues(func() (string, error) {
	if *built != "" {
		return filepath.Abs(*built)
	}
	path := filepath.Join(scratch, "shearpin")
	if output, err := exec.Command("go", "-C", "../..", "build", "-o", path, "./rebalance/cmd/shearpin").CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, output)
	}
	return path, nil
})

// build puts the command into the cluster's folder.
func (pc *processCluster) build() {
	pc.t.Helper()
	path, err := program()
	require.NoError(pc.t, err)
	require.NoError(pc.t, os.Symlink(path, pc.path("shearpin")))
}

// manage starts a manager of all nodes, and waits until it has the bucket. Without a user, the
// nodes have no accounts.
func (pc *processCluster) manage(user, more string) {
	pc.t.Helper()
	var config strings.Builder
	if user != "" {
		fmt.Fprintf(&config, "credentials: {user: %q, password_env: SHEARPIN_PASSWORD}\n", user)
	}
	fmt.Fprintf(&config, "store: store.db\ncontrol: {socket: c.sock}\njanitor_interval: 1s\n%snodes:\n", more)
	for _, n := range pc.nodes {
		fmt.Fprintf(&config, "  - {name: %s, addr: %q}\n", n.name, n.addr)
	}
	require.NoError(pc.t, os.WriteFile(pc.path("cluster.yaml"), []byte(config.String()), 0o600))
	pc.manager = pc.shearpin("manager", "serve", "--config", pc.path("cluster.yaml"))
	pc.manager.start()
	pc.eventually("the bucket is there", func() error {
		_, err := pc.command("buckets", "map", bucketName)
		return err
	})
}

func (pc *processCluster) path(name string) string { return filepath.Join(pc.dir, name) }

func freeAddress(t testing.TB) string {
	t.Helper()
	addr, err := daemon.FreeAddress(t.Context())
	require.NoError(t, err)
	return addr
}

func freePort(t testing.TB) string {
	_, port, _ := strings.Cut(freeAddress(t), ":")
	return port
}

// node returns a node as a process: ours, or a real engine.
func (pc *processCluster) node(name, addr string) *process {
	pc.t.Helper()
	env := pc.slowDisk()
	addr, slowLink := pc.slowLink(addr)
	if *engine == "" {
		p := pc.embeddedNode(name, addr)
		p.slowLink = slowLink
		return p
	}
	prepared, err := daemon.Prepare(pc.t.Context(), daemon.Options{
		Shearpin: pc.path("shearpin"), Program: *engine, Dir: pc.path(name), Addr: addr, Password: password,
	})
	require.NoError(pc.t, err)
	return pc.process(&process{name: name, command: prepared.Command, ready: prepared.Ready, env: env, slowLink: slowLink})
}

// embeddedNode returns an embedded node.
func (pc *processCluster) embeddedNode(name, addr string) *process {
	pc.t.Helper()
	return pc.shearpin(name, "kvnode", "--listen", addr, "--name", name, "--data", pc.path(name), "--user", user)
}

func (pc *processCluster) shearpin(name string, args ...string) *process {
	pc.t.Helper()
	ready := pc.path(name + ".ready")
	return pc.process(&process{
		name: name, command: slices.Concat([]string{pc.path("shearpin")}, args, []string{"--ready", ready}), ready: ready,
	})
}

func (pc *processCluster) process(p *process) *process {
	pc.t.Helper()
	log, err := os.Create(pc.path(p.name + ".log"))
	require.NoError(pc.t, err)
	p.cluster, p.log = pc, log
	pc.t.Cleanup(func() {
		p.kill()
		_ = log.Close()
	})
	return p
}

// start returns when the process is ready.
func (p *process) start() {
	t := p.cluster.t
	t.Helper()
	if err := os.Remove(p.ready); !errors.Is(err, os.ErrNotExist) {
		require.NoError(t, err)
	}
	cmd := exec.Command("sh", append([]string{"-c", untilEOF, "sh"}, p.command...)...)
	cmd.Dir, cmd.Env = p.dir, slices.Concat(os.Environ(), []string{"SHEARPIN_PASSWORD=" + password}, p.env)
	cmd.Stderr = p.log
	lifeline, err := cmd.StdinPipe()
	require.NoError(t, err)
	p.receipts, err = cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	p.cmd, p.lifeline = cmd, lifeline
	p.cluster.eventually(p.name+" is ready", func() error {
		info, err := os.Stat(p.ready)
		if err == nil && info.Size() == 0 {
			err = errors.New("it is not")
		}
		return err
	})
	if p.slowLink != nil {
		p.slowLink.accept()
	}
}

// signal sends a signal by its name, and returns once it has been sent.
func (p *process) signal(name string) {
	_, err := fmt.Fprintln(p.lifeline, name)
	require.NoError(p.cluster.t, err)
	_, err = io.ReadFull(p.receipts, make([]byte, 1))
	require.NoError(p.cluster.t, err)
}

// kill sends SIGKILL, and fails the test if the process had already ended by itself.
func (p *process) kill() {
	if p.slowLink != nil {
		p.slowLink.refuse()
	}
	if p.cmd != nil {
		_ = p.lifeline.Close()
		_ = p.cmd.Wait()
		assert.Equal(p.cluster.t, 128+int(syscall.SIGKILL), p.cmd.ProcessState.ExitCode(), "%s ended by itself", p.name)
		p.cmd = nil
	}
}

// eventually retries until it succeeds.
func (pc *processCluster) eventually(what string, try func() error) {
	pc.t.Helper()
	deadline := time.Now().Add(killTimeout)
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		err := try()
		if err == nil {
			return
		}
		require.True(pc.t, time.Now().Before(deadline), "%s: %v", what, err)
		<-ticker.C
	}
}

// command runs a client command against the manager.
func (pc *processCluster) command(args ...string) (out []byte, err error) {
	ctx, cancel := context.WithTimeout(pc.t.Context(), killTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, pc.path("shearpin"), append(args, "--control", pc.path("c.sock"))...)
	out, err = cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("shearpin %s: %w: %s%s", strings.Join(args, " "), err, out, exit.Stderr)
	}
	return out, err
}

// managerStatus is what the manager is doing.
type managerStatus struct {
	State    string `json:"state"`
	Progress struct {
		MovesDone int `json:"moves_done"`
	} `json:"progress"`
}

func (pc *processCluster) status() (status managerStatus, err error) {
	out, err := pc.command("status", "--json")
	if err == nil {
		err = json.Unmarshal(out, &status)
	}
	return status, err
}

// moveTo makes the manager start a rebalance.
func (pc *processCluster) moveTo(keep string) {
	pc.t.Helper()
	_, err := pc.command("rebalance", "--detach", "--keep", keep)
	require.NoError(pc.t, err)
}

// midway waits for a random moment of the running rebalance.
func (pc *processCluster) midway() {
	pc.t.Helper()
	moves := pc.rng.IntN(vbuckets / 2)
	pc.eventually("vbuckets move", func() error {
		status, err := pc.status()
		if err == nil && status.State != "idle" && status.Progress.MovesDone < moves {
			err = fmt.Errorf("%d of %d moves", status.Progress.MovesDone, moves)
		}
		return err
	})
	realtime.Jitter(time.Duration(pc.rng.Int64N(int64(200 * time.Millisecond))))
}

// idle waits until no rebalance runs, and the janitor finds nothing wrong.
func (pc *processCluster) idle() {
	pc.t.Helper()
	pc.eventually("the manager is idle", func() error {
		status, err := pc.status()
		if err == nil && status.State != "idle" {
			err = fmt.Errorf("it is %s", status.State)
		}
		return err
	})
	pc.eventually("the janitor repairs", func() error {
		_, err := pc.command("janitor")
		return err
	})
}

// complete runs a rebalance to its end.
func (pc *processCluster) complete(keep string) {
	pc.t.Helper()
	_, err := pc.command("rebalance", "--keep", keep)
	require.NoError(pc.t, err)
}

func (pc *processCluster) dumpLogs() {
	for _, p := range append(pc.nodes, pc.manager) {
		if p == nil {
			continue
		}
		text, _ := os.ReadFile(p.log.Name())
		pc.t.Logf("%s:\n%s", p.name, text[max(0, len(text)-20_000):])
	}
}

const (
	allFour    = "n0,n1,n2,n3"
	firstThree = "n0,n1,n2"
)

// runWithKills moves vbuckets back and forth, kills a process meanwhile, and checks that the
// cluster is intact afterwards.
func (pc *processCluster) runWithKills(t *testing.T, kill func(round int)) {
	t.Helper()
	pc.complete(firstThree)
	work := pc.startDurableWriters()
	for round := range *kills {
		to, back := allFour, firstThree
		if round%2 == 1 {
			to, back = back, to
		}
		pc.moveTo(to)
		pc.midway()
		kill(round)
		pc.idle()
		pc.complete(back)
		pc.complete(to)
	}
	acked := work.end()
	pc.idle()
	pc.requireDurable(work)
	t.Logf("%d kills, %d durable writes acknowledged, all there", *kills, acked)
	assert.NotZero(t, acked)
}

// A manager that is killed at any moment recovers the true state when it restarts, and can
// continue.
func TestAManagerIsKilled(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	pc.runWithKills(t, func(int) {
		pc.manager.kill()
		pc.manager.start()
	})
	out, err := pc.command("reports", "--json")
	require.NoError(t, err)
	t.Logf("reports: %.300s", out)
}

// A node that is killed at any moment and comes back keeps every durable write, and the cluster is
// repaired.
func TestANodeIsKilled(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	pc.runWithKills(t, func(int) {
		n := pc.nodes[pc.rng.IntN(len(pc.nodes))]
		n.kill()
		if pc.rng.IntN(2) == 0 { // otherwise at once, before its absence is noticed
			realtime.Hold(time.Duration(pc.rng.Int64N(int64(3 * time.Second))))
		}
		n.start()
	})
}

// The bucket moves from two nodes to four and to three, a node dies, is failed over, comes back and
// is added again, and another is suspended for a while during a rebalance.
func TestNodesComeAndGo(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	pc.complete("n0,n1")
	work := pc.startDurableWriters()
	pc.complete(allFour)
	pc.complete(firstThree)

	pc.nodes[1].kill()
	_, err := pc.command("failover", "n1")
	require.NoError(t, err)
	pc.complete("n0,n2")
	pc.nodes[1].start()
	// n1 was killed while clients wrote, so its disk may have changes that never reached a replica.
	// requireDurable shows that discarding them loses no acknowledged write.
	_, err = pc.command("add-back", "n1", "--discard-diverged")
	require.NoError(t, err)
	pc.complete(firstThree)

	pc.moveTo(allFour)
	pc.midway()
	pc.nodes[2].signal("STOP")
	realtime.Hold(*freeze)
	pc.nodes[2].signal("CONT")
	pc.idle()
	pc.complete(firstThree)
	acked := work.end()
	pc.requireDurable(work)
	t.Logf("%d durable writes acknowledged, all there", acked)
	assert.NotZero(t, acked)
}
