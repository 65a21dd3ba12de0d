package handover

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// The files in a [Folder].
const (
	RequestFile = "handover"
	AnswerFile  = "handover-answer"
)

// Mailbox holds the latest request and the latest answer.
type Mailbox interface {
	read(name string) []byte
	write(name string, content []byte) error
	overwrite(name string, content []byte) error
	reserve(name string)
	isFull() bool
	lock(ctx context.Context) (unlock func())
	hasNoCaller() bool
}

// get reads and decodes a message. It returns the zero value if the message is missing or damaged,
// as it may be after a power cut.
func get[T any](box Mailbox, name string) (message T) {
	if json.Unmarshal(box.read(name), &message) != nil {
		return *new(T)
	}
	return message
}

func put(box Mailbox, name string, message any) error {
	content, err := json.Marshal(message)
	if err != nil {
		return err
	}
	err = box.write(name, content)
	if !IsDiskFull(err) {
		return err
	}
	// Blank an answer first. Otherwise a concurrent reader could see the start of the new answer
	// followed by the rest of the old, and take that mixture for permission. A blank request would
	// instead tell the leader that the stop has been called off.
	if (name == AnswerFile && box.overwrite(name, nil) != nil) || box.overwrite(name, content) != nil {
		return err
	}
	return nil
}

// Folder is a [Mailbox] that consists of files in an engine's folder. Files are used because
// [Call.Ask] may run in the system service that starts and stops the engine, which has no access to
// the agent's socket or keys.
type Folder string

// maxMessage is how many bytes of a file are read. A longer one is damaged.
const maxMessage = 1 << 20

// read returns a file's content, or nil if the file can't be read. The error isn't needed: a
// message that can't be read leaves the call without an answer, and [Call.Ask] reports that.
func (f Folder) read(name string) []byte {
	file, err := os.Open(filepath.Join(string(f), name))
	if err != nil {
		return nil
	}
	defer file.Close() //nolint:errcheck // it was only read
	content, _ := io.ReadAll(io.LimitReader(file, maxMessage))
	return content
}

// write replaces a file. The caller may be a hook that runs as root. The file is therefore readable
// by everyone who may enter the folder, so that the agent can read the request. It also gets the
// folder's owner, so that the engine's service can overwrite it on a full disk.
func (f Folder) write(name string, content []byte) error {
	return atomicfile.Replace(filepath.Join(string(f), name), content, 0o644,
		atomicfile.NoSync, atomicfile.IgnoreUmask, atomicfile.FolderOwner)
}

// Clear removes the request, if any. Call it before the engine starts.
func (f Folder) Clear() error {
	if err := os.Remove(filepath.Join(string(f), RequestFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// memory is a [Mailbox] for calls within the agent's own process. It is used if the agent doesn't
// know where the files of a [Folder] would go.
type memory struct{ messages sync.Map }

func (m *memory) read(name string) []byte {
	stored, _ := m.messages.Load(name)
	content, _ := stored.([]byte)
	return content
}

func (m *memory) write(name string, content []byte) error {
	m.messages.Store(name, content)
	return nil
}
