package faults

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/engine/daemon"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/seeds"
)

var (
	program = flag.String("engine", "", "run real engines, in real time: the path of their daemon, memcached")
	share   = flag.Int("share", 100, "the percentage of all cases to run, because each takes minutes on real engines")
)

// engine is a running KV engine. Close ends it cleanly unless it was killed.
type engine interface {
	Close() error
	Kill()
	Pause()
	Resume()
}

// inTime runs a test in virtual time, unless the engines are real.
func inTime(t *testing.T, test func(*testing.T)) {
	needs.That(t, seeds.InSample(t.Name(), *share), "a larger -share")
	if *program != "" {
		test(t)
	} else {
		synctest.Test(t, test)
	}
}

func elapse(d time.Duration) {
	if *program != "" {
		<-time.After(d)
	} else {
		actortest.Elapse(d)
	}
}

// shearpin is the command that starts real engines.
var shearpin = flag.String("shearpin", "", "with -engine, the path of the command; by default it is built")

func TestMain(m *testing.M) {
	flag.Parse()
	if *program != "" && *shearpin == "" {
		dir, err := os.MkdirTemp("", "faults")
		if err != nil {
			panic(err)
		}
		defer func() { _ = os.RemoveAll(dir) }() // it is temporary anyway
		if *shearpin, err = daemon.Build(context.Background(), dir); err != nil {
			panic(err)
		}
	}
	m.Run()
}

const user, password = daemon.User, "password"

func credentials() kv.Credentials {
	if *program == "" {
		return kv.Credentials{}
	}
	return kv.Credentials{User: user, Password: password}
}

// newEngine starts an engine whose files are in the machine's folder "data".
func (w *world) newEngine(m *machine) engine {
	if *program != "" {
		return w.startDaemon(m)
	}
	node, err := kvnode.Start(kvnode.Options{
		Name: m.name, Listener: w.net.Listen(m.addr()), Dir: filepath.Join(m.dir, "data"), DiskNoSync: true, BucketsOnDemand: true,
		AbortsWrongWrites: true, Faults: m.faults, DiskRate: m.diskRate.Load(), Dial: w.net.Dialer("engine-" + m.name),
		Now:             w.around.engines.now(m.name),
		CheckpointItems: 2, // so that replicas catch up by backfill, as they do on real engines
	})
	require.NoError(w.t, err)
	return node
}

// engineFolder is only known to agents if they need the files in it, because they then also report
// the real memory and disk instead of the simulated ones.
func (w *world) engineFolder(m *machine) string {
	if w.units || slices.ContainsFunc(w.buckets, func(b bucket) bool { return b.Kind == rebalance.Ephemeral }) {
		return m.dir
	}
	return ""
}

// markExited gives an agent the proof that its embedded engine has exited, or takes it away. The
// proof is the lock file of "shearpin engine", with no process that holds it.
func (w *world) markExited(m *machine, exited bool) {
	switch lock := filepath.Join(m.dir, "daemon.lock"); {
	case *program != "":
	case exited:
		require.NoError(w.t, os.WriteFile(lock, nil, 0o600))
	default:
		require.NoError(w.t, os.RemoveAll(lock))
	}
}

// markStopped leaves the files by which the package's systemd unit tells an agent that its engine
// is being stopped cleanly. When the engine starts again, only the file "stopped" remains.
func (w *world) markStopped(m *machine, stopped bool) {
	switch stopping := filepath.Join(m.dir, "stopping"); {
	case !w.units:
	case stopped:
		for _, file := range []string{stopping, filepath.Join(m.dir, "stopped")} {
			require.NoError(w.t, os.WriteFile(file, nil, 0o600))
			require.NoError(w.t, os.Chtimes(file, time.Now(), time.Now())) // the file system doesn't follow virtual time
		}
	default:
		require.NoError(w.t, os.RemoveAll(stopping))
	}
}

// realEngine is a daemon on loopback. Connections reach it through the simulated network, so that
// the same faults can be made.
type realEngine struct {
	t        *testing.T
	process  *exec.Cmd
	listener net.Listener
	relays   sync.WaitGroup
	killed   bool
	// blocked means that an interrupted load blocks a vbucket. Engine 8.0.1 may then abort when it
	// shuts down.
	blocked bool
	// deaf holds up everything that is sent to the engine's DCP consumers.
	deaf atomic.Bool
	// withholds drops the frames that [isWithheld] matches.
	withholds atomic.Bool
	// losesChange drops the next frame that [isDamagedChange] matches.
	losesChange atomic.Bool
}

func (w *world) startDaemon(m *machine) *realEngine {
	t := w.t
	if m.daemon == nil {
		addr, err := daemon.FreeAddress(t.Context())
		require.NoError(t, err)
		m.daemon, err = daemon.Prepare(t.Context(), daemon.Options{
			Shearpin: *shearpin, Program: *program, Dir: m.dir, Addr: addr, Password: password,
			// By default an engine has dozens of threads, and traces each request.
			Settings: map[string]any{
				"threads": 1, "num_reader_threads": 1, "num_writer_threads": 1, "num_auxio_threads": 2, "num_nonio_threads": 2,
				"tracing_enabled": false,
			},
		})
		require.NoError(t, err)
	}
	require.NoError(t, os.RemoveAll(m.daemon.Ready))
	e := &realEngine{t: t, process: exec.Command(m.daemon.Command[0], m.daemon.Command[1:]...)}
	require.NoError(t, e.process.Start())
	require.Eventually(t, func() bool {
		text, err := os.ReadFile(m.daemon.Ready)
		return err == nil && len(text) > 0
	}, time.Minute, 10*time.Millisecond, "the daemon does not start")
	e.listener = w.net.Listen(m.addr())
	e.relays.Go(func() {
		for {
			conn, err := e.listener.Accept()
			if err != nil {
				return
			}
			e.relays.Go(func() { e.relay(conn, m.daemon.Addr) })
		}
	})
	return e
}

// relay ends when either side does. Errors are part of the faults.
func (e *realEngine) relay(client net.Conn, addr string) {
	defer client.Close()
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	e.relays.Go(func() {
		defer server.Close()
		e.forward(server, client)
	})
	_, _ = io.Copy(client, server)
}

func (e *realEngine) signal(name string) {
	assert.NoError(e.t, exec.Command("kill", "-"+name, fmt.Sprint(e.process.Process.Pid)).Run())
}

func (e *realEngine) Pause()  { e.signal("STOP") }
func (e *realEngine) Resume() { e.signal("CONT") }

func (e *realEngine) Kill() {
	e.killed = true
	e.signal("KILL")
}

func (e *realEngine) Close() error {
	e.deaf.Store(false)
	closed := e.listener.Close()
	if !e.killed {
		e.Resume()
		e.signal("TERM")
	}
	defer time.AfterFunc(time.Minute, func() { _ = e.process.Process.Kill() }).Stop() // Wait reports it
	if err := e.process.Wait(); err != nil && !e.killed && (!e.blocked || !strings.Contains(err.Error(), "signal: aborted")) {
		return errors.Join(closed, fmt.Errorf("the daemon has not ended cleanly: %w", err))
	}
	return closed
}
