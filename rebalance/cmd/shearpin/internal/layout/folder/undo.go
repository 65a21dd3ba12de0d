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

// undo is the directory, inside the private folder, that holds snapshots of the cluster's folder as
// tar archives. A command takes a snapshot before it edits the folder for a plan, so that the edits
// can be undone. The plan deletes the snapshots just before it changes the first machine, which
// makes the edits final. Snapshots were added in 0.7.
const undo = "undo"

// Snapshot names a copy of the cluster's folder in the undo directory.
type Snapshot string

const (
	// BeforeCommand is the folder as it was before the current command. If this snapshot still
	// exists when the command ends, no machine has been changed, and the command restores the
	// snapshot. If the command is killed, the next command restores it.
	BeforeCommand Snapshot = "command.tar"
	// BeforeScripts is the folder as it was before a command that printed its script instead of
	// running it. The snapshot exists until a script begins to change machines. If several scripts
	// are printed in that time, it dates from before the first of them. It is only restored if the
	// operator runs "shearpin machines cancel".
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

// KeepForScript keeps the current command's edits to the folder from being undone when the command
// ends. A command calls it when it prints a script, because the script will need the edited folder.
// The snapshot [BeforeCommand] becomes [BeforeScripts], or is deleted if that snapshot already
// exists.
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

// keepHistory prepares the snapshot t for being restored, by copying into it any history lines that
// the current folder, the argument now, has gained since.
//
// The folder has such a line if a plan stopped while it was recording its start. Some machines may
// already have received the line, and a folder without it would count as outdated.
//
// The last line of a history determines whether a change is unfinished, and the stopped plan must
// not count as an unfinished change. So keepHistory then appends the snapshot's original last line
// again.
func (t tree) keepHistory(now tree) {
	const name = layout.Private + "/" + layout.History
	if _, had := t[layout.Private]; had && len(now[name].content) > len(t[name].content) {
		e := now[name]
		e.content = fmt.Appendln(slices.Clip(e.content), cmp.Or(layout.ParseHistory(t[name].content).Last(), "cancelled"))
		t[name] = e
	}
}
