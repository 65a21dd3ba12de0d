package packaging

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hostile is the name of a node. It must reach the program as it is.
const hostile = `n$(touch${IFS}ran);'"*`

func TestBashCompletes(t *testing.T) {
	completes(t, "source "+packaged(t, "usr/share/bash-completion/completions/shearpin"), "bash", "--norc", "-i")
}

func TestZshCompletes(t *testing.T) {
	needs(t, "zsh")
	completes(t, "fpath+="+packaged(t, "usr/share/zsh/vendor-completions")+"; autoload compinit; compinit -u -D", "zsh", "-f", "-i")
}

func TestFishCompletes(t *testing.T) {
	needs(t, "fish")
	completes(t, "source "+packaged(t, "usr/share/fish/vendor_completions.d/shearpin.fish"), "fish", "--no-config", "-i")
}

// completes presses Tab in a shell on a terminal. The lines then run a shearpin that only writes
// down its arguments.
func completes(t *testing.T, setup, shell string, args ...string) {
	dir, program := t.TempDir(), packaged(t, "usr/bin/shearpin")
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700))
	}
	write("shearpin", "#!/bin/sh\n[ \"$1\" = __complete ] && exec "+program+
		" \"$@\"\nprintf '[%s]' \"$@\" > entered.new; mv entered.new entered\n")
	write("cluster.yaml",
		"{store: s.db, control: {socket: c.sock}, nodes: [{addr: '127.0.0.1:1', name: '"+strings.ReplaceAll(hostile, "'", "''")+"'}]}")
	start := func(command *exec.Cmd, begin func() error) {
		command.Dir, command.Env = dir, append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "HOME="+dir, "TERM=dumb")
		require.NoError(t, begin())
		t.Cleanup(func() {
			_ = command.Process.Kill() // it may have ended
			_ = command.Wait()
		})
	}
	manager := exec.Command(program, "serve")
	start(manager, manager.Start)
	run(t, program, "wait", "--balanced", "--config", filepath.Join(dir, "cluster.yaml"))

	var terminal *os.File
	session := exec.Command(shell, args...)
	start(session, func() (err error) {
		terminal, err = pty.Start(session)
		return err
	})
	defer terminal.Close()
	go func() { _, _ = io.Copy(io.Discard, terminal) }() // or the shell would wait for a reader

	for _, c := range [][2]string{
		{setup + "; shearpin ready", "[ready]"},
		{"shearpin failo\t--gra\t", "[failover][--graceful]"},
		{"shearpin help buckets ado\t", "[help][buckets][adopt]"},
		{"shearpin demo --fault=kill-l\t", "[demo][--fault=kill-leader]"},
		{"shearpin status --config clu\t", "[status][--config][cluster.yaml]"},
		{"shearpin status --config=clu\t", "[status][--config=cluster.yaml]"},
		{"shearpin failover n\t", "[failover][" + hostile + "]"},
	} {
		_, err := terminal.WriteString(c[0] + "\n")
		require.NoError(t, err)
		entered := filepath.Join(dir, "entered")
		require.EventuallyWithT(t, func(c *assert.CollectT) { assert.FileExists(c, entered) }, time.Minute, 20*time.Millisecond, c[0])
		assert.Equal(t, c[1], read(t, entered))
		require.NoError(t, os.Remove(entered))
	}
	assert.NoFileExists(t, filepath.Join(dir, "ran"))
}
