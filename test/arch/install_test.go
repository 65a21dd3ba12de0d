package arch

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// newModule is a user's module, in which a page's install command has run. It takes Shearpin from
// this checkout, and the other modules from Go's cache.
type newModule struct {
	t   *testing.T
	dir string
	env []string
}

func installAsIn(t *testing.T, page string) newModule {
	t.Helper()
	long.Only(t) // it runs the go command
	goFiles(t)   // reading the sources makes the test cache notice changed imports
	checkout, err := filepath.Abs(root)
	require.NoError(t, err)
	ours := newModule{t: t, dir: checkout}
	ours.run("mod", "graph") // this puts the go.mod files of all dependencies into the cache
	cache, _ := ours.run("env", "GOMODCACHE")
	proxy := "file:///" + strings.TrimPrefix(filepath.ToSlash(strings.TrimSpace(cache)), "/") + "/cache/download"

	m := newModule{t, t.TempDir(), []string{"GOPROXY=" + proxy, "GOSUMDB=off", "GOWORK=off"}}
	m.run("mod", "init", "example.com/shop")
	m.run("mod", "edit", "-replace", module+"="+checkout)
	command := regexp.MustCompile("`go (get [^`]+)`").FindStringSubmatch(readDoc(t, page))
	require.NotNil(t, command, "%s has no install command", page)
	m.run(strings.Fields(command[1])...)
	return m
}

// run runs the go command in the module.
func (m newModule) run(args ...string) (stdout, stderr string) {
	m.t.Helper()
	cmd := exec.CommandContext(m.t.Context(), "go", args...)
	var out, log strings.Builder
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = m.dir, append(os.Environ(), m.env...), &out, &log
	require.NoError(m.t, cmd.Run(), "go %v: %s", args, &log)
	return out.String(), log.String()
}

func (m newModule) writeMain(source string) {
	m.t.Helper()
	require.NoError(m.t, os.WriteFile(filepath.Join(m.dir, "main.go"), []byte(source), 0o600))
}

// build compiles a program for [newModule.execute].
func (m newModule) build(source string) {
	m.t.Helper()
	m.writeMain(source)
	m.run("build", "-o", "program", ".")
}

// execute runs the program, which must succeed. If it asks for Ctrl-C, it gets SIGTERM.
func (m newModule) execute(args ...string) (stdout, stderr string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(m.dir, "program"), args...)
	var out, log strings.Builder
	cmd.Dir, cmd.Stderr = m.dir, &log
	pipe, err := cmd.StdoutPipe()
	require.NoError(m.t, err)
	require.NoError(m.t, cmd.Start())
	for lines := bufio.NewScanner(pipe); lines.Scan(); {
		out.WriteString(lines.Text() + "\n")
		if strings.Contains(lines.Text(), "Ctrl-C") {
			require.NoError(m.t, cmd.Process.Signal(syscall.SIGTERM))
		}
	}
	err = cmd.Wait()
	require.NoError(m.t, err, "%s", &log)
	return out.String(), log.String()
}

// The programs of actors.md test that page's command: see runProgram.
func TestTheInstallCommandOfTheReadmeProvidesAllPackagesForEmbedding(t *testing.T) {
	m := installAsIn(t, "README.md")
	table := regexp.MustCompile(`(?s)\n\| Import, below .*?\n(.*?)\n\n`).FindStringSubmatch(readDoc(t, "docs/embedding.md"))
	require.NotNil(t, table)
	var source strings.Builder
	source.WriteString("package main\n")
	for row := range strings.Lines(table[1]) {
		for _, name := range regexp.MustCompile("`(.+?)`").FindAllStringSubmatch(strings.Split(row, "|")[1], -1) {
			fmt.Fprintf(&source, "import _ %q\n", module+"/"+name[1])
		}
	}
	m.writeMain(source.String())
	packages, _ := m.run("list", "-deps", ".")
	require.Contains(t, packages, module+"/rebalance/rebalancetest\n")
}
