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
	built     = flag.String("shearpin", "", "a shearpin to test, in place of building this one; with an older one, see what a test finds there")
)

// killPatience is the timeout for anything that a test with processes waits for.
const killPatience = 2 * time.Minute

// site is a cluster of processes: four nodes with disks, which all hold the bucket, and a manager.
type site struct {
	t       testing.TB
	dir     string
	dice    *rand.Rand
	nodes   []*process
	manager *process
	works   int // how often durable writers were started
	slow    atomic.Pointer[slowness]
}

// process is a program that can be killed and restarted. It runs under a shell that kills it when lifeline is closed,
// which also happens if the test itself is killed, so nothing is left running.
type process struct {
	site *site
	name string
	addr string // of a node
	// command is the program and its arguments. It can be used when the file ready exists and is not empty.
	command  []string
	ready    string
	dir      string
	env      []string
	log      *os.File
	cmd      *exec.Cmd
	lifeline io.WriteCloser
	// receipts has a byte for each signal that the shell has sent.
	receipts io.Reader
	// slowLink is in front of its port, if links are slow. It refuses connections while the process is down.
	slowLink *link
}

// untilEOF runs a program until standard input ends. The program gets only the signals whose names are written there.
const untilEOF = `trap '' HUP INT TERM; "$@" >&2 & while read -r signal; do kill -"$signal" $!; echo; done; kill -9 $!; wait $!`

func newSite(t *testing.T) *site {
	t.Helper()
	s := newEmptySite(t)
	for i := range 4 {
		name := fmt.Sprintf("n%d", i)
		addr := freeAddress(t)
		node := s.node(name, addr)
		node.addr = addr
		s.nodes = append(s.nodes, node)
		node.start()
	}
	s.manage(user, fmt.Sprintf("buckets: [{name: %s, vbuckets: %d, replicas: 2}]\n", bucketName, vbuckets))
	return s
}

// newEmptySite has no processes yet.
func newEmptySite(t *testing.T) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir(), dice: rand.New(rand.NewPCG(*killsSeed, 0))}
	t.Cleanup(func() {
		if t.Failed() {
			s.tellLogs()
		}
	})
	s.build()
	return s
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
	if said, err := exec.Command("go", "-C", "../..", "build", "-o", path, "./rebalance/cmd/shearpin").CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, said)
	}
	return path, nil
})

// build puts the command into the site's folder.
func (s *site) build() {
	s.t.Helper()
	path, err := program()
	require.NoError(s.t, err)
	require.NoError(s.t, os.Symlink(path, s.path("shearpin")))
}

// manage starts a manager of all nodes, and waits until it has the bucket. Without a user, the nodes have no accounts.
func (s *site) manage(user, more string) {
	s.t.Helper()
	var config strings.Builder
	if user != "" {
		fmt.Fprintf(&config, "credentials: {user: %q, password_env: SHEARPIN_PASSWORD}\n", user)
	}
	fmt.Fprintf(&config, "store: store.db\ncontrol: {socket: c.sock}\njanitor_interval: 1s\n%snodes:\n", more)
	for _, n := range s.nodes {
		fmt.Fprintf(&config, "  - {name: %s, addr: %q}\n", n.name, n.addr)
	}
	require.NoError(s.t, os.WriteFile(s.path("cluster.yaml"), []byte(config.String()), 0o600))
	s.manager = s.shearpin("manager", "serve", "--config", s.path("cluster.yaml"))
	s.manager.start()
	s.eventually("the bucket is there", func() error {
		_, err := s.command("buckets", "map", bucketName)
		return err
	})
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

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
func (s *site) node(name, addr string) *process {
	s.t.Helper()
	env := s.slowDisk()
	addr, slowLink := s.slowLink(addr)
	if *engine == "" {
		p := s.embedded(name, addr)
		p.slowLink = slowLink
		return p
	}
	prepared, err := daemon.Prepare(s.t.Context(), daemon.Options{
		Shearpin: s.path("shearpin"), Program: *engine, Dir: s.path(name), Addr: addr, Password: password,
	})
	require.NoError(s.t, err)
	return s.process(&process{name: name, command: prepared.Command, ready: prepared.Ready, env: env, slowLink: slowLink})
}

// embedded returns an embedded node.
func (s *site) embedded(name, addr string) *process {
	s.t.Helper()
	return s.shearpin(name, "kvnode", "--listen", addr, "--name", name, "--data", s.path(name), "--user", user)
}

func (s *site) shearpin(name string, args ...string) *process {
	s.t.Helper()
	ready := s.path(name + ".ready")
	return s.process(&process{name: name, command: slices.Concat([]string{s.path("shearpin")}, args, []string{"--ready", ready}), ready: ready})
}

func (s *site) process(p *process) *process {
	s.t.Helper()
	log, err := os.Create(s.path(p.name + ".log"))
	require.NoError(s.t, err)
	p.site, p.log = s, log
	s.t.Cleanup(func() {
		p.kill()
		_ = log.Close()
	})
	return p
}

// start returns when the process is ready.
func (p *process) start() {
	t := p.site.t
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
	p.site.eventually(p.name+" is ready", func() error {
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
	require.NoError(p.site.t, err)
	_, err = io.ReadFull(p.receipts, make([]byte, 1))
	require.NoError(p.site.t, err)
}

// kill sends SIGKILL, and fails the test if the process had already ended by itself.
func (p *process) kill() {
	if p.slowLink != nil {
		p.slowLink.refuse()
	}
	if p.cmd != nil {
		_ = p.lifeline.Close()
		_ = p.cmd.Wait()
		assert.Equal(p.site.t, 128+int(syscall.SIGKILL), p.cmd.ProcessState.ExitCode(), "%s ended by itself", p.name)
		p.cmd = nil
	}
}

// eventually retries until it succeeds.
func (s *site) eventually(what string, try func() error) {
	s.t.Helper()
	deadline := time.Now().Add(killPatience)
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		err := try()
		if err == nil {
			return
		}
		require.True(s.t, time.Now().Before(deadline), "%s: %v", what, err)
		<-ticker.C
	}
}

// command runs a client command against the manager.
func (s *site) command(args ...string) (out []byte, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), killPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, s.path("shearpin"), append(args, "--control", s.path("c.sock"))...)
	out, err = cmd.Output()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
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

func (s *site) status() (status managerStatus, err error) {
	out, err := s.command("status", "--json")
	if err == nil {
		err = json.Unmarshal(out, &status)
	}
	return status, err
}

// moveTo makes the manager start a rebalance.
func (s *site) moveTo(keep string) {
	s.t.Helper()
	_, err := s.command("rebalance", "--detach", "--keep", keep)
	require.NoError(s.t, err)
}

// midway waits for a random moment of the running rebalance.
func (s *site) midway() {
	s.t.Helper()
	moves := s.dice.IntN(vbuckets / 2)
	s.eventually("vbuckets move", func() error {
		status, err := s.status()
		if err == nil && status.State != "idle" && status.Progress.MovesDone < moves {
			err = fmt.Errorf("%d of %d moves", status.Progress.MovesDone, moves)
		}
		return err
	})
	realtime.Jitter(time.Duration(s.dice.Int64N(int64(200 * time.Millisecond))))
}

// idle waits until no rebalance runs, and the janitor finds nothing wrong.
func (s *site) idle() {
	s.t.Helper()
	s.eventually("the manager is idle", func() error {
		status, err := s.status()
		if err == nil && status.State != "idle" {
			err = fmt.Errorf("it is %s", status.State)
		}
		return err
	})
	s.eventually("the janitor repairs", func() error {
		_, err := s.command("janitor")
		return err
	})
}

// complete runs a rebalance to its end.
func (s *site) complete(keep string) {
	s.t.Helper()
	_, err := s.command("rebalance", "--keep", keep)
	require.NoError(s.t, err)
}

func (s *site) tellLogs() {
	for _, p := range append(s.nodes, s.manager) {
		if p == nil {
			continue
		}
		text, _ := os.ReadFile(p.log.Name())
		s.t.Logf("%s:\n%s", p.name, text[max(0, len(text)-20_000):])
	}
}

const (
	allFour    = "n0,n1,n2,n3"
	firstThree = "n0,n1,n2"
)

// killed moves vbuckets back and forth, kills a process meanwhile, and checks that the cluster is intact
// afterwards.
func (s *site) killed(t *testing.T, kill func(round int)) {
	t.Helper()
	s.complete(firstThree)
	work := s.startDurableWriters()
	for round := range *kills {
		to, back := allFour, firstThree
		if round%2 == 1 {
			to, back = back, to
		}
		s.moveTo(to)
		s.midway()
		kill(round)
		s.idle()
		s.complete(back)
		s.complete(to)
	}
	acked := work.end()
	s.idle()
	s.requireDurable(work)
	t.Logf("%d kills, %d durable writes acknowledged, all there", *kills, acked)
	assert.NotZero(t, acked)
}

// A manager that is killed at any moment recovers the true state when it restarts, and can continue.
func TestAManagerIsKilled(t *testing.T) {
	s := newSite(t)
	s.idle()
	s.killed(t, func(int) {
		s.manager.kill()
		s.manager.start()
	})
	out, err := s.command("reports", "--json")
	require.NoError(t, err)
	t.Logf("reports: %.300s", out)
}

// A node that is killed at any moment and comes back keeps every durable write, and the cluster is repaired.
func TestANodeIsKilled(t *testing.T) {
	s := newSite(t)
	s.idle()
	s.killed(t, func(int) {
		n := s.nodes[s.dice.IntN(len(s.nodes))]
		n.kill()
		if s.dice.IntN(2) == 0 { // otherwise at once, before its absence is noticed
			realtime.Hold(time.Duration(s.dice.Int64N(int64(3 * time.Second))))
		}
		n.start()
	})
}

// The bucket moves from two nodes to four and to three, a node dies, is failed over, comes back and is added again, and
// another is suspended for a while during a rebalance.
func TestNodesComeAndGo(t *testing.T) {
	s := newSite(t)
	s.idle()
	s.complete("n0,n1")
	work := s.startDurableWriters()
	s.complete(allFour)
	s.complete(firstThree)

	s.nodes[1].kill()
	_, err := s.command("failover", "n1")
	require.NoError(t, err)
	s.complete("n0,n2")
	s.nodes[1].start()
	_, err = s.command("add-back", "n1")
	require.NoError(t, err)
	s.complete(firstThree)

	s.moveTo(allFour)
	s.midway()
	s.nodes[2].signal("STOP")
	realtime.Hold(*freeze)
	s.nodes[2].signal("CONT")
	s.idle()
	s.complete(firstThree)
	acked := work.end()
	s.requireDurable(work)
	t.Logf("%d durable writes acknowledged, all there", acked)
	assert.NotZero(t, acked)
}
