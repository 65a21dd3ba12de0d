package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// Kill kills the engine with the given folder and process ID, in place of a clean stop that would
// hang. The agent is told that this is no crash.
func Kill(folder, pid string) error {
	id, err := strconv.Atoi(pid)
	if err != nil || id <= 0 { // other numbers would stand for whole groups of processes
		return fmt.Errorf("the engine can't be killed, because %q is no process ID", pid)
	}
	process, err := os.FindProcess(id)
	if err != nil {
		return err
	}
	// Without the note, the stop only counts as a crash. The leader already expects the node back.
	_ = writeNote(filepath.Join(folder, hoststat.StoppingFile), "")
	return process.Kill()
}
