package handover

// A process asks for [Permission] to stop the engine by writing a file, and the agent answers in
// another file. On a full disk, a process that runs as root may be able to ask, while the agent
// can't answer. The leader would fail the node over in preparation, but the process would never
// learn that it may stop the engine. There are two precautions:
//
//   - The process doesn't ask while the disk is full for users other than root.
//   - If the disk fills up later, or the agent has reached a quota, the agent overwrites the
//     existing answer file in place, which needs no new block.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// minFree is the space, in bytes, below which a disk counts as full. A few blocks may stay free on
// a disk that refuses every write.
const minFree = 64 << 10

var errDiskFull = fmt.Errorf("the engine's disk is full: %w", syscall.ENOSPC)

// IsDiskFull reports whether a call has failed for lack of disk space.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// isFull reports whether the disk is known to have no room for users other than root.
func (f Folder) isFull() bool {
	disk := hoststat.New(string(f)).Disk("")
	return disk.Size > 0 && disk.Free < minFree
}

func (*memory) isFull() bool { return false }

// overwrite replaces the content of an existing JSON file in place. It first fills the file with
// spaces, which JSON ignores. Otherwise a concurrent reader could see the start of the new content
// followed by the rest of the old, and take that mixture for a valid message.
func (f Folder) overwrite(name string, content []byte) error {
	file, err := os.OpenFile(filepath.Join(string(f), name), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(bytes.Repeat([]byte(" "), len(f.read(name))), 0)
	if err == nil {
		_, err = file.WriteAt(content, 0)
	}
	return errors.Join(err, file.Close())
}

func (m *memory) overwrite(name string, content []byte) error { return m.write(name, content) }

// reserveAnswer creates [AnswerFile] in advance, so that it already has a disk block. If the disk
// fills up, the leader's answer can still be delivered by overwriting that block.
func (r *Relay) reserveAnswer() {
	if len(r.read(AnswerFile)) > 0 || !r.delivering.TryLock() {
		return
	}
	defer r.delivering.Unlock()
	if len(r.read(AnswerFile)) == 0 {
		_ = put(r, AnswerFile, delivery{}) // the next report tries again
	}
}
