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

// undo is the subdirectory of the private folder that holds snapshots of the operator's folder, as
// tar archives.
//
// A command edits the folder first, and then runs a plan that changes the machines. It takes a
// snapshot beforehand, so that the edits can be undone if the plan never gets that far. Just before
// the plan changes the first machine, it deletes the snapshots, which makes the edits final.
const undo = "undo"

// Snapshot names a copy of the cluster's folder in the undo directory.
type Snapshot string

const (
	// BeforeCommand is the snapshot that a command takes before it edits the operator's folder. If
	// the command ends without changing any machine or printing a script, the snapshot is restored,
	// so that the folder still describes the machines. After a crash, the next command restores it.
	BeforeCommand Snapshot = "command.tar"
	// BeforeScripts is the snapshot that "shearpin machines cancel" restores. A command run with
	// --script edits the folder, but leaves the machines to a script that is run later. This
	// snapshot undoes all such edits. It is deleted when a script begins to change machines.
	BeforeScripts Snapshot = "scripts.tar"
)

func (s Snapshot) path(dir string) string { return filepath.Join(dir, layout.Private, undo, string(s)) }

// Exists reports whether dir can be restored to this snapshot.
func (s Snapshot) Exists(dir string) bool {
	_, err := os.Stat(s.path(dir))
	return err == nil
}

// TakeSnapshot saves the current contents of the operator's folder as the [BeforeCommand] snapshot.
// It does nothing if the folder has no cluster yet.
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

// KeepForScript keeps the current command's edits to dir from being undone when the command ends.
// Call it if the command prints a shell script instead of changing the machines, because the script
// will need those edits.
func KeepForScript(dir string) error {
	switch {
	case !BeforeCommand.Exists(dir):
		return nil
	case BeforeScripts.Exists(dir):
		// An earlier script hasn't been run yet either. Keep the snapshot taken for that script, so
		// that "shearpin machines cancel" undoes both commands.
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

// keepHistory updates the snapshot t so that restoring it won't remove lines from the
// [layout.History] file. Machines that have seen those lines would otherwise reject the restored
// files as outdated.
func (t tree) keepHistory(now tree) {
	const name = layout.Private + "/" + layout.History
	if _, had := t[layout.Private]; had && len(now[name].content) > len(t[name].content) {
		e := now[name]
		// The history's last line says whether a change is unfinished. To restore that state,
		// append the line that was last in t.
		e.content = fmt.Appendln(slices.Clip(e.content), cmp.Or(layout.ParseHistory(t[name].content).Last(), "cancelled"))
		t[name] = e
	}
}
