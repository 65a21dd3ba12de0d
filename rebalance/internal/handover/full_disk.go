package handover

// A request and its answers are files in the engine's folder, and a full disk is a common reason
// for a reboot. So the agent creates both files in advance, and whoever finds no room for a new
// file overwrites the existing one in place, which needs no new block.
//
// That doesn't work if the disk was full before the agent could create the files, or on a file
// system that copies on write. A process that runs as root may then be able to ask, while the agent
// can't answer. The leader would fail the node over, but the process would never learn that it may
// stop the engine. So it doesn't ask for [Permission] on a full disk without an answer file.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

const (
	// minFree is the space, in bytes, below which a disk counts as full. A few blocks may stay free
	// on a disk that refuses every write.
	minFree = 64 << 10
	// reservedSize is the size of a file that is created in advance. Some file systems give a much
	// smaller file no block of its own.
	reservedSize = 2 << 10
)

var errDiskFull = fmt.Errorf("the engine's disk is full: %w", syscall.ENOSPC)

// IsDiskFull reports whether a call has failed for lack of disk space.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// HasNoRoom reports whether a disk is known to be full for users other than root.
func HasNoRoom(disk hoststat.Space) bool { return disk.Size > 0 && disk.Free < minFree }

func (f Folder) isFull() bool { return HasNoRoom(hoststat.New(string(f)).Disk("")) }

func (*memory) isFull() bool { return false }

// ShouldKill reports whether the engine would hang in a clean stop, because it can't write a
// bucket's files, and may be killed without loss. Call it after a successful [Call.Ask]. The
// leader's answer decides, because the buckets may be on other disks than the folder.
func (f Folder) ShouldKill() bool {
	answer := get[delivery](f, AnswerFile)
	return answer.IsExpendable && answer.CannotFlush
}

// writeTo opens a file for writing with further flags, and writes to it. The caller may be root, so
// it follows no link out of the folder.
func (f Folder) writeTo(name string, flags int, content []byte) error {
	root, err := os.OpenRoot(string(f))
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // it was only searched
	file, err := root.OpenFile(name, os.O_WRONLY|flags, 0o644)
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	return errors.Join(err, file.Close())
}

// overwrite replaces the content of an existing JSON file in place. It covers the rest of the old
// content with spaces, which JSON ignores.
func (f Folder) overwrite(name string, content []byte) error {
	return f.writeTo(name, 0, append(bytes.Clone(content), spaces(len(f.read(name))-len(content))...))
}

func (m *memory) overwrite(name string, content []byte) error { return m.write(name, content) }

// reserve gives a file a disk block if it has none. It appends spaces, which can't damage a message
// that another process writes at the same time.
func (f Folder) reserve(name string) {
	if len(f.read(name)) == 0 {
		_ = f.writeTo(name, os.O_CREATE|os.O_APPEND, spaces(reservedSize)) // the next report tries again
	}
}

func (*memory) reserve(string) {}

func spaces(count int) []byte { return bytes.Repeat([]byte(" "), max(count, 0)) }
