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

// launch is the content of launchFile, which is written when the engine starts. It records the
// facts about the engine's process that the engine's settings depend on. The fields are zero if
// they are unknown.
//
// The agent needs this record because it also writes the engine's settings. It can't determine
// these facts by itself, since its own process may see a different file system and have different
// limits.
type launch struct {
	// Root is the folder of the installation.
	Root      string `json:"root"`
	OpenFiles uint64 `json:"open_files"`
}

func (c *Config) readLaunch() (l launch) {
	text, _ := os.ReadFile(c.path(launchFile)) // releases before 1.2 don't write it
	if json.Unmarshal(text, &l) != nil {
		return launch{}
	}
	return l
}

// recordSurroundings writes files that tell the agent about the engine's process: its cgroup, its
// container, its installation and its limit on open files. A failure, as on a full disk or without
// cgroups, doesn't prevent the start: the agent then reports the memory of the whole machine, and
// the engine keeps the connection limits that it had.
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

// MayBeInOtherContainer reports whether the daemon's executable is missing here, but may exist
// where the engine runs. After the engine's first start, its folder records whether it runs in
// another container. Before that first start, the only clue is whether this process is process 1.
// If so, it has a container to itself, and the engine may be in another container.
func (c *Config) MayBeInOtherContainer() bool {
	_, err := os.Stat(c.Command)
	return os.IsNotExist(err) && (os.Getpid() == 1 || hoststat.New(c.Folder).InOtherContainer())
}
