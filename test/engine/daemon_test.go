package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/engine/daemon"
)

const password = "for-this-test-only"

// without returns the name of a user that has every privilege that a cluster manager needs, except
// the given one.
func without(privilege string) string { return "@without" + privilege }

func moreUsers() map[string]daemon.Privileges {
	users := map[string]daemon.Privileges{}
	for _, lacked := range []string{"NodeSupervisor", "SimpleStats", "DcpConsumer", "DcpProducer", "DcpStream", "SystemCollectionLookup"} {
		others := func(all ...string) []string {
			return slices.DeleteFunc(all, func(p string) bool { return p == lacked })
		}
		users[without(lacked)] = daemon.Privileges{
			Node: others("Administrator", "Stats", "SystemSettings", "Unthrottled", "NodeSupervisor"),
			Buckets: others("Read", "Upsert", "Insert", "Delete", "SimpleStats", "DcpConsumer", "DcpProducer", "DcpStream",
				"SystemCollectionLookup"),
		}
	}
	users[otherManager] = daemon.Privileges{Node: []string{"all"}, Buckets: []string{"all"}}
	return users
}

// otherManager differs from the manager's user only in its name.
const otherManager = "@another"

// shearpin builds the command once. The shared node is always the first to be started.
var shearpin = sync.OnceValues(func() (string, error) { return daemon.Build(context.Background(), shared.dir) })

// startDaemon starts a real engine on a free loopback port, in its own folder.
func startDaemon(dir, name string, settings map[string]any) (*node, error) {
	command, err := shearpin()
	if err != nil {
		return nil, err
	}
	addr, err := daemon.FreeAddress(context.Background())
	if err != nil {
		return nil, err
	}
	prepared, err := daemon.Prepare(context.Background(), daemon.Options{
		Shearpin: command, Program: *program, Dir: filepath.Join(dir, name), Addr: addr, Password: password, Settings: settings,
	})
	if err != nil {
		return nil, err
	}
	if err := prepared.AddUsers(password, moreUsers()); err != nil {
		return nil, err
	}
	var (
		process *exec.Cmd
		exited  chan struct{}
		output  bytes.Buffer
	)
	endBy := func(signal os.Signal) func() error {
		return func() error {
			err := process.Process.Signal(signal)
			<-exited
			return err
		}
	}
	kill := endBy(os.Kill)
	start := func() error {
		if err := os.Remove(prepared.Ready); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		process = exec.Command(prepared.Command[0], prepared.Command[1:]...)
		output.Reset()
		process.Stdout, process.Stderr = &output, &output
		if err := process.Start(); err != nil {
			return err
		}
		exited = make(chan struct{})
		go func() {
			defer close(exited)
			_ = process.Wait() // either we killed it, or its output explains the exit
		}()
		for deadline := time.Now().Add(testTimeout); ; {
			if info, err := os.Stat(prepared.Ready); err == nil && info.Size() > 0 {
				return nil
			}
			select {
			case <-exited:
				return fmt.Errorf("%s ended at once: %s", *program, output.String())
			case <-time.After(10 * time.Millisecond):
			}
			if time.Now().After(deadline) {
				return errors.Join(fmt.Errorf("%s does not listen after %v", *program, testTimeout), kill())
			}
		}
	}
	if err := start(); err != nil {
		return nil, err
	}
	login := func(user string) kv.Endpoint {
		return kv.Endpoint{Node: name, Addr: prepared.Addr, Credentials: kv.Credentials{User: user, Password: password}}
	}
	return &node{
		name: name, endpoint: login(daemon.User), system: prepared.Local, dir: prepared.Dir, kill: kill,
		stop: endBy(syscall.SIGTERM), start: start, close: func() { _ = kill() },
		stallDisk: func(b *bucket) {
			const stopPersistence = 0x80
			answer, err := b.Do(b.t.Context(), &mcbp.Packet{Opcode: stopPersistence})
			require.NoError(b.t, err)
			require.Equal(b.t, mcbp.StatusSuccess, answer.Status())
			eventually(b.t, "the flusher has paused", func() bool { return b.stat("", "ep_flusher_state") == "paused" })
		},
		holdWarmup: func(t *testing.T, bucket string) func() {
			// After a clean stop, warm-up first records in this file that the next one may not be
			// clean, and retries until it can.
			blocked := filepath.Join(prepared.Dir, bucket, "stats.json.new")
			require.NoError(t, os.Mkdir(blocked, 0o700))
			return func() { require.NoError(t, os.Remove(blocked)) }
		},
		lacking: func(_ *testing.T, privilege, _ string) kv.Endpoint { return login(without(privilege)) },
	}, nil
}
