package nodeagent

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
)

// stateFile stores which manager leads, so that a replaced manager is still refused after the agent
// restarts. It has two slots of the same size, written in turn: if a write is interrupted, the
// other slot is intact. All of its space is allocated when it is created, because a full disk must
// not prevent the repair of a node.
//
// A slot is a line of JSON, padded with spaces, and its checksum in hexadecimal.
type stateFile struct {
	path string
	mu   sync.Mutex
	// file is the open state file, on which the agent holds a file lock to keep other agents out.
	// It is nil if the state is only kept in memory.
	file *os.File
	slot slot
	// isWriting is set during a write, which may outlast the call of [stateFile.save] that began
	// it. isClosed tells such a write to close the file when it ends.
	isWriting, isClosed bool
}

// slot is the content of one of the two slots of a [stateFile]. Only the newer of the two is kept
// in memory.
type slot struct {
	// Format is the version of the file. Write grows by one with each write.
	Format int    `json:"format"`
	Write  uint64 `json:"write"`
	Node   string `json:"node"`
	leader
}

const (
	stateFormat  = 1
	slotSize     = 2 << 10
	checksumSize = 10 // a space, eight digits, a newline
)

// saveTimeout is how long a write may take before it counts as failed. It is shorter than the time
// for which a manager waits for the answer to a heartbeat, which may have to repeat the write.
const saveTimeout = 1500 * time.Millisecond

// StateError means that the file cannot be used.
type StateError struct {
	Path string
	Err  error
}

func (e *StateError) Error() string { return fmt.Sprintf("agent state %s: %v", e.Path, e.Err) }
func (e *StateError) Unwrap() error { return e.Err }

func stateError(path string, err error) error {
	if same, ok := errors.AsType[*fs.PathError](err); ok && same.Path == path {
		err = same.Err // StateError already has the path
	}
	return &StateError{path, err}
}

// Reasons why a state file cannot be used.
var (
	ErrStateInUse = errors.New("another agent has the file open: only one agent can run per node")
	errUnreadable = errors.New("the file is damaged, or is not an agent's state file; " +
		"make sure that all managers that used to be the leader have stopped, then remove the file")
	errStateNewer  = errors.New("the file was written by a newer release")
	errStateTooBig = errors.New("the names are too long for the state file")
	errStateHangs  = errors.New("the disk hangs")
)

// openState opens the file of a node's agent, and creates it if there is none. With an empty path
// nothing is stored.
func openState(path, node string) (*stateFile, error) {
	s := &stateFile{path: path, slot: slot{Format: stateFormat, Node: node}}
	if path == "" {
		return s, nil
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, syscall.EROFS) { // the agent must start anyway, so that it can report the read-only disk
		if readable, missing := os.Open(path); missing == nil {
			file, err = readable, nil
		}
	}
	if err != nil {
		return nil, stateError(path, err)
	}
	s.file = file
	if err := s.open(); err != nil {
		_ = file.Close()
		return nil, stateError(path, err)
	}
	return s, nil
}

func (s *stateFile) open() error {
	// Lock the file, so that a second agent for this node can't start. If the file system has no
	// locks, carry on without one. A second agent is then only noticed when engines close the first
	// agent's connections in favour of the second's.
	if err := filelock.Try(s.file, ErrStateInUse); err != nil && !errors.Is(err, filelock.ErrNoLocks) {
		return err
	}
	text, err := io.ReadAll(io.LimitReader(s.file, 2*slotSize))
	if err != nil {
		return err
	}
	if len(bytes.Trim(text, "\x00")) == 0 { // new, or the power failed while it was created
		for range 2 {
			s.slot.Write++
			if err := s.put(s.slot); err != nil {
				return err
			}
		}
		return atomicfile.SyncDir(filepath.Dir(s.path))
	}
	return s.read(text)
}

// CheckState returns why an agent would refuse the content of its state file. It changes nothing,
// and works while the agent runs.
func CheckState(path, node string) error {
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return stateError(path, err)
	}
	defer func() { _ = file.Close() }() // opened for reading only
	text, err := io.ReadAll(io.LimitReader(file, 2*slotSize))
	if err == nil && len(bytes.Trim(text, "\x00")) > 0 {
		err = (&stateFile{slot: slot{Node: node}}).read(text)
	}
	if err != nil {
		return stateError(path, err)
	}
	return nil
}

// read parses the content of the state file. The file holds two versions of the state, each a
// [slot], and read loads the newest one that is intact.
func (s *stateFile) read(text []byte) error {
	found := false
	for i := range 2 {
		read, ok, err := readSlot(text[min(len(text), i*slotSize):min(len(text), (i+1)*slotSize)])
		if err != nil {
			return err
		}
		if ok && (!found || read.Write > s.slot.Write) {
			if read.Node != s.slot.Node {
				return fmt.Errorf("the file belongs to the agent of %s", read.Node)
			}
			s.slot, found = read, true
		}
	}
	if !found {
		return errUnreadable
	}
	return nil
}

// readSlot returns the content of a slot. ok is false if the slot is damaged or incomplete.
func readSlot(text []byte) (read slot, ok bool, err error) {
	if len(text) != slotSize {
		return read, false, nil
	}
	content := text[:slotSize-checksumSize]
	intact := string(text[slotSize-checksumSize:]) == checksum(content) && json.Unmarshal(content, &read) == nil
	if !intact {
		return read, false, nil
	}
	if read.Format > stateFormat {
		return read, false, errStateNewer
	}
	return read, true, nil
}

func checksum(content []byte) string {
	return fmt.Sprintf(" %08x\n", crc32.Checksum(content, crc32.MakeTable(crc32.Castagnoli)))
}

// save stores the leader, and returns once it is on disk. If that takes longer than [saveTimeout],
// it fails, although the write may still succeed. Further calls fail until that write has ended.
func (s *stateFile) save(l leader) error {
	var err error
	select {
	case err = <-s.beginWrite(l):
	case <-time.After(saveTimeout):
		err = errStateHangs
	}
	if err != nil {
		return stateError(s.path, err)
	}
	return nil
}

// beginWrite stores the leader in the background, because a call into a file system can't be
// cancelled.
func (s *stateFile) beginWrite(l leader) <-chan error {
	s.mu.Lock()
	defer s.mu.Unlock()
	result, next := make(chan error, 1), s.slot
	next.Write++
	next.leader = l
	switch {
	case s.isWriting:
		result <- errStateHangs
	case s.slot.leader == l, s.file == nil:
		s.slot.leader = l
		result <- nil
	default:
		s.isWriting = true
		task.Start(func() error { return s.put(next) }, func(err error) { result <- s.endWrite(next, err) })
	}
	return result
}

func (s *stateFile) endWrite(written slot, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isWriting = false; err == nil {
		s.slot = written
	}
	return errors.Join(err, s.release())
}

// put overwrites the older slot.
func (s *stateFile) put(next slot) error {
	text, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if len(text) > slotSize-checksumSize {
		return errStateTooBig
	}
	text = append(text, bytes.Repeat([]byte(" "), slotSize-checksumSize-len(text))...)
	text = append(text, checksum(text)...)
	file, err := os.OpenFile(s.path, os.O_WRONLY|os.O_CREATE, 0o600) // the disk may have been read-only when s.file was opened
	if err != nil {
		return err
	}
	_, err = file.WriteAt(text, int64(next.Write%2)*slotSize)
	return cmp.Or(err, file.Sync(), file.Close())
}

// close closes the file, so that the next agent can open it. If a write hangs, the file stays
// locked until that has ended, because it could overwrite what the next agent writes.
func (s *stateFile) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosed = true
	return s.release()
}

// release closes the file if nothing uses it any more. s.mu must be held.
func (s *stateFile) release() error {
	if s.file == nil || s.isWriting || !s.isClosed {
		return nil
	}
	file := s.file
	s.file = nil
	return file.Close()
}
