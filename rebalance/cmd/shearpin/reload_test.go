//go:build unix

package main

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSIGHUPReloadsManagerConfiguration(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "c.yaml")
	const text = "nodes: [{name: n0, addr: \"127.0.0.1:1\"}]\nstore: s.db\ncontrol: {socket: c.sock}\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	manager := start("configuration_refused", "serve", "--config", file, "--ready", filepath.Join(dir, "up"))
	require.Eventually(t, func() bool { _, err := os.Stat(filepath.Join(dir, "up")); return err == nil }, within, time.Millisecond)

	require.NoError(t, os.WriteFile(file, []byte(text+"seed: x\n"), 0o600))
	require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
	manager.reached(t)
	manager.signals <- os.Interrupt
	assert.Equal(t, exitComplete, manager.wait(t))
	assert.Contains(t, manager.err.String(), "c.yaml:4:7: seed: must be a whole number")
}
