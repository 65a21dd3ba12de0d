package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
)

// fullDisk refuses all output.
type fullDisk struct{ log }

func (d *fullDisk) Write(text []byte) (int, error) {
	_, _ = d.log.Write(text) // it can't fail
	return 0, syscall.ENOSPC
}

// enterOnFullDisk returns what a line has tried to print, and its errors.
func enterOnFullDisk(words []string) (lost, stderr string, status int) {
	out, errs := new(fullDisk), new(log)
	status = run(words, streams{in: strings.NewReader(""), out: out, err: errs})
	return out.String(), errs.String(), status
}

const unwritten = "shearpin: the output could not be written: no space left on device. "

func TestEveryChangingCommandSaysWhatItDidIfItsOutputIsLost(t *testing.T) {
	t.Parallel()
	for _, c := range everyCommand(t) {
		rows := repetitions[c.name]
		i := slices.IndexFunc(rows, func(r repetition) bool { return r.twice != "" })
		if i < 0 { // it only reads, or needs machines or etcd
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			p, row := newPlaybook(t), rows[i]
			p.must(row.given)
			lost, stderr, status := enterOnFullDisk(p.words(c.name+" "+row.twice, true))
			require.NotEmpty(t, lost)
			assert.Equal(t, exitFailed, status)
			if row.refusal == "" {
				assert.Contains(t, stderr, unwritten+"The command itself has succeeded, so its change was made")
			} else {
				assert.Regexp(t, "(?s)shearpin: .+"+unwritten+"The command itself has not completed either", stderr)
			}
			if row.again != "" { // which shows that the change was made
				p.expect(c.name+" "+row.twice, row.again)
			}
		})
	}
}

func TestEveryReadingCommandFailsIfItsOutputIsLost(t *testing.T) {
	p := newPlaybook(t)
	p.must("backup create orders $DIR/b && users add app --role data_reader:*")
	// Empty lines are for services, and for what needs more than a cluster.
	special := map[string]string{
		"serve": "serve --check", "agent": "", "engine": "", "kvnode": "", "etcd list": "",
		"backup list": "backup list $DIR/b", "backup check": "backup check $DIR/b", "backup show": "backup show $DIR/b",
		"get": "get orders key0", "wait": "wait --idle", "collect": "collect $DIR/report$N.zip",
	}
	lines := []string{"status --watch", "events --follow", "failover n0 --check", "backup restore $DIR/b orders --dry-run"}
	for _, c := range everyCommand(t) {
		line, isSpecial := special[c.name]
		if !isSpecial {
			line = c.line
		}
		if !slices.Contains(readOnly, c.name) || line == "" {
			continue
		}
		lines = append(lines, strings.Replace(line, "$N", "1", 1))
		if c.hasFlag("json") {
			lines = append(lines, strings.Replace(line, "$N", "2", 1)+" --json")
		}
	}
	for _, line := range lines {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			lost, stderr, status := enterOnFullDisk(p.words(line, false))
			require.NotEmpty(t, lost, stderr)
			assert.Equal(t, exitFailed, status)
			assert.Contains(t, stderr, unwritten+"Nothing in the cluster was changed")
			assert.Equal(t, 1, strings.Count(stderr, "shearpin: "), stderr)
		})
	}
}

func TestHelpFailsIfItsOutputIsLost(t *testing.T) {
	for _, line := range []string{"--help", "--version", "status --help", "man"} {
		_, stderr, status := enterOnFullDisk(strings.Fields(line))
		assert.Equal(t, exitFailed, status, line)
		assert.Contains(t, stderr, unwritten, line)
	}
}

func TestALostPasswordIsReportedButNotRevealed(t *testing.T) {
	p := newPlaybook(t)
	lost, stderr, _ := enterOnFullDisk(p.words("users add app --role data_reader:*", true))
	_, rest, found := strings.Cut(lost, `"password":"`)
	require.True(t, found, lost)
	password, _, _ := strings.Cut(rest, `"`)
	assert.NotContains(t, stderr, password)
	assert.Contains(t, stderr, "the new password of app is in force, but could not be printed")
}

func TestAPlanThatCannotBePrintedIsNotClaimedToHaveRun(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "")
	const line = "init --host n0=a.test --daemon embedded"
	_, stderr, status := enterOnFullDisk(strings.Fields(line))
	assert.Equal(t, exitFailed, status)
	assert.Contains(t, stderr, "the script is incomplete")
	script, stderr, status := enter(line)
	assert.Equal(t, exitComplete, status, stderr)
	assert.Contains(t, script, "a.test")
}

// startWithoutReader starts the program with a pipe that nobody reads any more, as after the end of
// head or of an ssh connection.
func startWithoutReader(t *testing.T, dir, line string, alsoErrors bool) (program *exec.Cmd, stderr *log) {
	t.Helper()
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	require.NoError(t, reader.Close())
	defer writer.Close()
	program, stderr = exec.CommandContext(t.Context(), "shearpin", strings.Fields(line)...), new(log)
	program.Dir, program.Stdout, program.Stderr = dir, writer, stderr
	if alsoErrors {
		program.Stderr = writer
	}
	require.NoError(t, program.Start())
	return program, stderr
}

func TestACommandEndsQuietlyWhenItsReaderLeaves(t *testing.T) {
	program, stderr := startWithoutReader(t, "", "man", false)
	require.ErrorContains(t, program.Wait(), "broken pipe")
	assert.Empty(t, stderr.String())
}

func TestServicesOutliveTheReaderOfTheirOutput(t *testing.T) {
	for _, line := range []string{"serve", "agent", "kvnode --listen 127.0.0.1:0"} {
		t.Run(line, func(t *testing.T) {
			dir, node := shortDir(t), newDecoy(t, "", "").node
			for name, text := range map[string]string{
				"cluster.yaml": "nodes: [{name: n0, addr: '" + node + "'}]\nstore: store.db\ncontrol: {socket: c.sock}\n",
				"agent.yaml":   "node: n0\nengine: " + node + "\nlisten: unix:" + dir + "/a.sock\nstate: agent.state\n",
			} {
				require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			}
			service, _ := startWithoutReader(t, dir, line+" --ready ready", true)
			assert.Eventually(t, func() bool { return !isMissing(filepath.Join(dir, "ready")) }, within, slow) // it has printed by then
			require.NoError(t, service.Process.Signal(syscall.SIGTERM))
			assert.NoError(t, service.Wait())
		})
	}
}

func TestAHandoverSucceedsAlthoughNobodyReadsItsOutput(t *testing.T) {
	dir := t.TempDir()
	text := "node: n0\nengine: 127.0.0.1:11210\nlisten: 127.0.0.1:11220\nstate: agent.state\n" +
		"credentials: {user: manager, password: a long password}\ndaemon: {command: embedded, folder: ., listen: '127.0.0.1:11210'}\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "agent.yaml"), []byte(text), 0o600))
	call, _ := startWithoutReader(t, dir, "engine --hand-over --no-certain", true)
	agent := handover.NewRelay(dir)
	require.Eventually(t, func() bool { return agent.Mark().ID != "" }, within, slow)
	require.NoError(t, agent.Deliver(handover.Answer{ID: agent.Mark().ID, Final: true}))
	assert.NoError(t, call.Wait())
}
