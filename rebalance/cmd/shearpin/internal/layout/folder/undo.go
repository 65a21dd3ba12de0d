package folder

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// undo, in the private folder, contains snapshots of the cluster's folder from before it was
// prepared for a plan. The plan deletes them before it changes a machine. The snapshots are tar
// archives, and were added in 0.7.
const undo = "undo"

// Snapshot names a copy of the cluster's folder in the undo directory.
type Snapshot string

const (
	// BeforeCommand is the folder as it was before a command. It is restored as soon as the command
	// has ended or, if the command was killed, by the next command.
	BeforeCommand Snapshot = "command.tar"
	// BeforeScripts is the folder as it was before scripts were printed that have not changed any
	// machine yet. If there are several such scripts, the snapshot dates from before the earliest.
	// It is only restored on request.
	BeforeScripts Snapshot = "scripts.tar"
)

func (s Snapshot) path(dir string) string { return filepath.Join(dir, layout.Private, undo, string(s)) }

// Exists reports whether dir can be restored to this snapshot.
func (s Snapshot) Exists(dir string) bool {
	_, err := os.Stat(s.path(dir))
	return err == nil
}

// TakeSnapshot saves [BeforeCommand], unless the folder is new.
func TakeSnapshot(dir string) error {
	t, err := readTree(dir)
	if err != nil || len(t) == 0 {
		return err
	}
	packed, err := t.pack()
	if err != nil {
		return err
	}
	return errors.Join(atomicfile.MkdirAll(filepath.Join(dir, layout.Private, undo), 0o700),
		layout.WriteFile(BeforeCommand.path(dir), packed, 0o600))
}

// KeepForScript keeps a command's changes to the folder after the command has ended, because its
// printed script needs them.
func KeepForScript(dir string) error {
	switch {
	case !BeforeCommand.Exists(dir):
		return nil
	case BeforeScripts.Exists(dir):
		return errors.Join(os.Remove(BeforeCommand.path(dir)), atomicfile.SyncDir(filepath.Join(dir, layout.Private, undo)))
	}
	return atomicfile.Rename(BeforeCommand.path(dir), BeforeScripts.path(dir))
}

// Restore restores dir to the snapshot, and reports whether the snapshot existed.
func (s Snapshot) Restore(dir string) (bool, error) {
	if !s.Exists(dir) {
		return false, nil
	}
	packed, err := os.ReadFile(s.path(dir))
	if err != nil {
		return true, err
	}
	before, err := unpack(packed)
	if err != nil {
		return true, &fs.PathError{Op: "read", Path: s.path(dir), Err: err}
	}
	now, err := readTree(dir)
	if err == nil {
		before.keepHistory(now)
		err = errors.Join(before.replace(dir, now), os.RemoveAll(filepath.Join(dir, layout.Private, layout.Outgoing)))
	}
	if err == nil {
		err = os.Remove(s.path(dir))
	}
	_ = os.Remove(filepath.Join(dir, layout.Private, undo)) // unless it has the other snapshot
	if _, had := before[layout.Private]; !had {
		_ = os.Remove(filepath.Join(dir, layout.Private)) // it was only made for the snapshot
	}
	return true, err
}

// keepHistory copies new history lines from the current folder (the argument now) into the snapshot
// t. This matters if a plan has stopped while it was recording its start: some machines may already
// have the plan's line, so the restored folder must keep that line. The snapshot's last line is
// then appended again, because the last line determines whether a change is unfinished.
func (t tree) keepHistory(now tree) {
	const name = layout.Private + "/" + layout.History
	if _, had := t[layout.Private]; had && len(now[name].content) > len(t[name].content) {
		e := now[name]
		e.content = fmt.Appendln(slices.Clip(e.content), cmp.Or(layout.ParseHistory(t[name].content).Last(), "cancelled"))
		t[name] = e
	}
}
