package backup

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"

	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// DefaultMaxDiskUse is the default of [Schedule].MaxDiskUse. A node's disk causes a warning once it
// is 90 % full, and the folder may be on that disk.
const DefaultMaxDiskUse = 89

var errDiskLimit = errors.New("the backup doesn't fit")

// diskLimit keeps the files of a backup from filling their file system.
type diskLimit struct {
	percent int
	// measure returns a size of 0 if the file system can't be measured, and then no limit applies.
	measure func() hoststat.Space
	// mu is held from a measurement until the end of its write, so that the workers don't all count
	// on the same room.
	mu sync.Mutex
}

// guard returns a writer that refuses any write that would exceed the limit. A nil limit
// refuses nothing.
func (l *diskLimit) guard(out io.Writer) io.Writer {
	if l == nil {
		return out
	}
	return limitedWriter{l, out}
}

type limitedWriter struct {
	limit *diskLimit
	out   io.Writer
}

func (w limitedWriter) Write(p []byte) (int, error) {
	w.limit.mu.Lock()
	defer w.limit.mu.Unlock()
	disk := w.limit.measure()
	if used := disk.Size - disk.Free + uint64(len(p)); disk.Size > 0 && used > disk.Size/100*uint64(w.limit.percent) {
		return 0, fmt.Errorf("%w: its disk of %s would be more than %d%% full", errDiskLimit, printable.Size(disk.Size), w.limit.percent)
	}
	return w.out.Write(p)
}

// isOutOfRoom reports whether a backup has failed because of its limit, or of a full disk.
func isOutOfRoom(err error) bool {
	return errors.Is(err, errDiskLimit) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// giveUp deletes a backup that has run out of room, and adds that to its error. Continuing it would
// only fail again, and an engine may need the room.
func giveUp(dir string, cause error) error {
	if err := discard(dir); err != nil {
		return fmt.Errorf("%w; its unfinished files could not be deleted: %w", cause, err)
	}
	return fmt.Errorf("%w. Its unfinished files were deleted. Make room, or use a disk that no engine has, and raise --max-disk-use", cause)
}
