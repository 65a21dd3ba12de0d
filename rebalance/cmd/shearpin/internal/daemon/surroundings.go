package daemon

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// launch holds the facts about the engine's process that are needed to write the engine's settings:
// where it is installed, and how many files it may open. A field is zero if it is unknown.
//
// These facts are saved in launchFile when the engine starts, because the agent also writes the
// engine's settings. The agent can't find them out itself, since it may see a different file system
// and have different limits.
type launch struct {
	// Root is the folder of the installation.
	Root      string `json:"root"`
	OpenFiles uint64 `json:"open_files"`
}

func (c *Config) readLaunch() (l launch) {
	text, _ := os.ReadFile(c.path(launchFile)) // an engine that has run since before an upgrade may have none
	if json.Unmarshal(text, &l) != nil {
		return launch{}
	}
	return l
}

// recordSurroundings writes files that tell the agent about the engine's process: its cgroup, its
// container, its installation folder and its limit on open files.
//
// It ignores failures, such as a full disk or a system without cgroups, so that the engine still
// starts. Without these files, the agent reports the memory of the whole machine, and can't fit the
// engine's connection limits to its limit on open files.
func (c *Config) recordSurroundings() {
	if own, err := os.ReadFile("/proc/self/cgroup"); err == nil {
		_ = replace(c.path(hoststat.CgroupFile), own)
	}
	_ = noteContainer(c.Folder, hoststat.OwnContainer())
	if c.Command == Embedded {
		return
	}
	openfiles.Raise()
	text, err := json.Marshal(launch{Root: c.root(), OpenFiles: openfiles.Limit()})
	if err != nil || replace(c.path(launchFile), text) != nil {
		_ = os.Remove(c.path(launchFile)) // it may name an installation that is gone
	}
}

func noteContainer(folder string, container hoststat.Container) error {
	text, err := json.Marshal(container)
	if err != nil {
		return err
	}
	return writeNote(filepath.Join(folder, hoststat.ContainerFile), string(text))
}

// containerInterval is the time between two measurements of the engine's container.
const containerInterval = 5 * time.Second

// watchContainer regularly measures the memory of the engine's container, until stop is called.
// Whenever the result changes, it writes the result to a file in folder, for the agent to read. If
// the container has no memory limit, the result never changes, so nothing is written.
func watchContainer(ctx context.Context, folder string) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	go func() { // nobody waits for it, because the disk may hang
		for noted := hoststat.OwnContainer(); timing.Sleep(ctx, containerInterval); {
			if now := hoststat.OwnContainer(); now != noted && noteContainer(folder, now) == nil {
				noted = now
			}
		}
	}()
	return stop
}

// MayBeInOtherContainer reports whether the daemon's executable is missing for a possibly harmless
// reason: the engine may run in a different container than the current process.
//
// Either of two clues is enough. The engine leaves a file in its folder that identifies its
// container. And if the current process is PID 1, it has a container to itself.
func (c *Config) MayBeInOtherContainer() bool {
	_, err := os.Stat(c.Command)
	return os.IsNotExist(err) && (os.Getpid() == 1 || hoststat.New(c.Folder).InOtherContainer())
}
