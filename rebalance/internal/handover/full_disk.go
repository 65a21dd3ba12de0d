package handover

// A call for permission must not start a handover if the answer can't reach the caller: the node
// would be failed over, and no reboot would follow. On a full disk, that can happen if the caller
// is root. File systems such as ext4 reserve blocks for root, so the caller can write its request,
// but the agent can't write the answer. There are two precautions:
//
//   - The caller doesn't ask for permission while the disk is full for users other than root. The
//     engine could not stop cleanly anyway.
//   - If the disk fills up later, or the agent has reached a quota, the agent overwrites its
//     previous answer in place, which needs no new block. It writes an empty answer in advance for
//     that purpose.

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

// overwrite replaces the content of an existing file in place. It first fills the file with spaces.
// Otherwise a reader could see the start of the new answer followed by the rest of an earlier,
// final answer, and would take that mixture for the final answer to the new request. JSON allows
// the spaces that remain after the new content.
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

// reserveAnswer writes an empty answer if there is no answer file yet, so that there is a file to
// overwrite if the disk fills up.
func (r *Relay) reserveAnswer() {
	if len(r.read(AnswerFile)) > 0 || !r.delivering.TryLock() {
		return
	}
	defer r.delivering.Unlock()
	if len(r.read(AnswerFile)) == 0 {
		_ = put(r, AnswerFile, delivery{}) // the next report tries again
	}
}
