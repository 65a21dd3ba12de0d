package store_test

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var kills = flag.Int("kills", long.Choose(5, 20), "how often TestKilledWriters kills the process that writes")

// writerEnv names the file that this test binary, started as a child, writes to until it is killed.
const writerEnv = "SHEARPIN_STORE_TEST_WRITES_TO"

func TestMain(m *testing.M) {
	if path := os.Getenv(writerEnv); path != "" {
		writeUntilKilled(os.Stdout, path)
		return
	}
	goleak.VerifyTestMain(m)
}

const (
	// childWriters write concurrently, so that commits contain several writes.
	childWriters = 4
	// childKeeps is how many keys each of them keeps; it deletes older ones.
	childKeeps = 5
)

// writeUntilKilled prints what it is about to do, and what was acknowledged.
func writeUntilKilled(out io.Writer, path string) {
	fmt.Fprintln(out, "opening")
	s, err := store.OpenFile(path)
	if err != nil {
		fmt.Fprintln(out, "failed", err)
		return
	}
	fmt.Fprintln(out, "open")
	var running sync.WaitGroup
	for writer := range childWriters {
		running.Go(func() { fmt.Fprintln(out, "failed", writeKeys(out, s, writer)) })
	}
	running.Wait()
}

// writeKeys writes keys with increasing numbers and deletes old ones, continuing where
// the last run stopped.
func writeKeys(out io.Writer, s store.Store, writer int) error {
	ctx := context.Background()
	entries, err := s.List(ctx, fmt.Sprintf("%d/", writer))
	if err != nil {
		return err
	}
	number := 0
	if len(entries) > 0 {
		if _, err := fmt.Sscanf(entries[len(entries)-1].Key, "%d/%d", &writer, &number); err != nil {
			return err
		}
	}
	for {
		number++
		key := keyOf(writer, number)
		revision, err := s.CompareAndSet(ctx, key, []byte(valueOf(key)), 0)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, "set", key, revision)
		old := keyOf(writer, number-childKeeps)
		_, revision, err = s.Get(ctx, old)
		if errors.Is(err, store.ErrNotFound) {
			continue
		}
		fmt.Fprintln(out, "deleting", old)
		if err := s.Delete(ctx, old, revision); err != nil {
			return err
		}
		fmt.Fprintln(out, "deleted", old)
	}
}

func keyOf(writer, number int) string { return fmt.Sprintf("%d/%08d", writer, number) }

// valueOf makes some values several kilobytes long, so that commits need pages of their own.
func valueOf(key string) string { return strings.Repeat(key+" ", int(key[len(key)-1]-'0')*100+1) }

// acknowledged records the writes that the child process has reported. The state of keys in neither
// map is unknown.
type acknowledged struct {
	set     map[string]uint64 // by key, with its revision
	deleted map[string]bool
	highest uint64
}

// handleLine handles a line from the child.
func (a *acknowledged) handleLine(t *testing.T, line string) {
	t.Helper()
	var (
		key      string
		revision uint64
	)
	switch word, rest, _ := strings.Cut(line, " "); word {
	case "set":
		_, err := fmt.Sscanf(rest, "%s %d", &key, &revision)
		require.NoError(t, err, line)
		a.set[key], a.highest = revision, max(a.highest, revision)
	case "deleting":
		delete(a.set, rest)
	case "deleted":
		a.deleted[rest] = true
	case "opening", "open":
	default:
		require.Fail(t, "the child", line)
	}
}

// A writing process is killed at random moments, including its first ones, and restarted.
func TestKilledWriters(t *testing.T) {
	long.Only(t)
	seed := seeds.First()
	moments := rand.New(rand.NewPCG(seed, 0))
	path := filepath.Join(t.TempDir(), "store")
	known := &acknowledged{set: map[string]uint64{}, deleted: map[string]bool{}}
	for round := range *kills {
		lines := moments.IntN(300)
		if round%4 == 0 {
			lines = moments.IntN(3) // while it opens the file
		}
		if round%8 == 0 { // while it creates it
			path = filepath.Join(t.TempDir(), "store")
			known = &acknowledged{set: map[string]uint64{}, deleted: map[string]bool{}}
		}
		killAfter(t, path, lines, known)
		checkAfterKill(t, path, known)
	}
}

// killAfter starts a writer, kills it after the given number of lines, and reads
// everything it has printed.
func killAfter(t *testing.T, path string, lines int, known *acknowledged) {
	t.Helper()
	child := exec.CommandContext(t.Context(), os.Args[0])
	child.Env = append(os.Environ(), writerEnv+"="+path)
	output, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	heard, scanner := 0, bufio.NewScanner(output)
	for heard < lines && scanner.Scan() {
		heard++
		known.handleLine(t, scanner.Text())
	}
	require.NoError(t, child.Process.Kill())
	for scanner.Scan() {
		known.handleLine(t, scanner.Text())
	}
	require.NoError(t, scanner.Err())
	err = child.Wait()
	var ended *exec.ExitError
	require.ErrorAs(t, err, &ended)
	require.False(t, ended.Exited(), "it was killed: %v", err)
}

// checkAfterKill opens the file and compares.
func checkAfterKill(t *testing.T, path string, known *acknowledged) {
	t.Helper()
	s, err := store.OpenFile(path)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	entries, err := s.List(t.Context(), "")
	require.NoError(t, err)
	found := map[string]uint64{}
	for _, entry := range entries {
		found[entry.Key] = entry.Revision
		assert.False(t, known.deleted[entry.Key], "%s was deleted", entry.Key)
		if entry.Key != "mark" {
			assert.Equal(t, valueOf(entry.Key), string(entry.Value), "%s is whole", entry.Key)
		}
	}
	for key, revision := range known.set {
		assert.Equal(t, revision, found[key], "%s was acknowledged", key)
	}
	mark := set(t, s, "mark", "opened")
	assert.Greater(t, mark, known.highest, "no revision comes again")
	known.highest = mark
	if !t.Failed() {
		assert.Equal(t, []string{filepath.Base(path)}, namesIn(t, filepath.Dir(path)), "nothing is left of what was not finished")
	}
}

func TestASecondProcessIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store")
	s := openFile(t, path)
	child := exec.CommandContext(t.Context(), os.Args[0])
	child.Env = append(os.Environ(), writerEnv+"="+path)
	output, err := child.Output()
	require.NoError(t, err)
	assert.Contains(t, string(output), fmt.Sprintf("failed %s: %v", path, store.ErrInUse))
	set(t, s, "key", "the first goes on")
}
