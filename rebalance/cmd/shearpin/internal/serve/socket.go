package serve

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/loopback"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// SocketInUseError means that another process answers on the socket.
type SocketInUseError struct{ Path string }

func (e *SocketInUseError) Error() string {
	return fmt.Sprintf("control socket %s: another process is using it", e.Path)
}

// socket is a listener on a path that only its owner can use. The path is recreated if it is
// deleted: see [socket.restore].
type socket struct {
	path string

	mu     sync.Mutex
	open   *socketFile
	closed bool
}

// socketFile is a listener, and the identity of its file.
type socketFile struct {
	net.Listener
	made os.FileInfo
}

// listenSocket creates a socket. A socket file left by a dead manager is replaced.
func listenSocket(ctx context.Context, path string) (*socket, error) {
	if err := checkReplaceable(ctx, path); err != nil {
		return nil, err
	}
	open, err := newSocketFile(ctx, path, os.Rename)
	if err != nil {
		return nil, err
	}
	return &socket{path: path, open: open}, nil
}

// newSocketFile creates a socket that other users can't open, not even briefly. It creates the
// socket in a private folder, and then calls put to move or link it to path.
func newSocketFile(ctx context.Context, path string, put func(from, to string) error) (*socketFile, error) {
	folder, err := os.MkdirTemp(filepath.Dir(path), ".s")
	if err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	defer func() { _ = os.RemoveAll(folder) }() // nobody else uses the folder
	scratch := filepath.Join(folder, "s")
	addr := scratch
	if loopback.SocketProblem(scratch) != "" { // the temporary path may be too long, although path is not
		opened, err := os.Open(folder)
		if err != nil {
			return nil, fmt.Errorf("control socket: %w", err)
		}
		defer func() { _ = opened.Close() }() // opened only for its file descriptor
		addr = fmt.Sprintf("/proc/self/fd/%d/s", opened.Fd())
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "unix", addr)
	if err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	listener.(*net.UnixListener).SetUnlinkOnClose(false)
	f := &socketFile{Listener: listener}
	err = os.Chmod(scratch, 0o600)
	if err == nil {
		f.made, err = os.Lstat(scratch)
	}
	if err == nil {
		err = put(scratch, path)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("control socket: %w", err), listener.Close())
	}
	return f, nil
}

// errReplaced means that another file has replaced the socket at its path.
var errReplaced = errors.New("the file has been replaced, perhaps by another manager's socket")

// restore creates the path again if somebody has deleted it. If another file is at the path,
// restore leaves it and returns an error. Connections that are open are not affected.
func (s *socket) restore(ctx context.Context) (restored bool, err error) {
	now, err := os.Lstat(s.path)
	switch {
	case err == nil && os.SameFile(now, s.current().made):
		return false, nil
	case err == nil:
		return false, errReplaced
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}
	fresh, err := newSocketFile(ctx, s.path, os.Link) // unlike os.Rename, os.Link never replaces a file
	if errors.Is(err, fs.ErrExist) {
		return false, errReplaced
	}
	if err != nil {
		return false, err
	}
	s.mu.Lock()
	old := s.open
	s.open = fresh
	closed := s.closed
	s.mu.Unlock()
	if closed {
		return false, s.Close()
	}
	return true, old.Close()
}

func (s *socket) current() *socketFile {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open
}

// Accept implements [net.Listener].
func (s *socket) Accept() (net.Conn, error) {
	for {
		open := s.current()
		conn, err := open.Accept()
		if err == nil || open == s.current() {
			return conn, err
		}
	}
}

// Addr implements [net.Listener].
func (s *socket) Addr() net.Addr { return s.current().Addr() }

// Close implements [net.Listener]. It removes the path, unless another process has replaced it.
func (s *socket) Close() error {
	s.mu.Lock()
	s.closed = true
	open := s.open
	s.mu.Unlock()
	if now, err := os.Lstat(s.path); err == nil && os.SameFile(now, open.made) {
		_ = os.Remove(s.path) // if it stays, the next manager replaces it
	}
	return open.Listener.Close()
}

// socketCheckInterval is the interval between checks of the path of the control socket.
const socketCheckInterval = 500 * time.Millisecond

// ListenOwner opens a unix socket that only its owner can use. Until ctx ends, its path is
// recreated if it is deleted.
func ListenOwner(ctx context.Context, path string, log *slog.Logger) (net.Listener, error) {
	s, err := listenSocket(ctx, path)
	if err != nil {
		return nil, err
	}
	go s.keep(ctx, log)
	return s, nil
}

// keep restores the socket whenever its path is deleted, until the context life is cancelled.
func (s *socket) keep(life context.Context, log *slog.Logger) {
	logged := ""
	for timing.Sleep(life, socketCheckInterval) {
		restored, err := s.restore(life)
		if restored {
			logged = ""
			log.Warn("control_socket_restored", "socket", s.path)
		} else if err != nil && err.Error() != logged && life.Err() == nil {
			logged = err.Error()
			log.Warn("control_socket_lost", "socket", s.path, "err", err)
		}
	}
}

// checkReplaceable checks that the path may be replaced.
func checkReplaceable(ctx context.Context, path string) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("control socket: %w", err)
	case info.Mode().Type() != fs.ModeSocket:
		return fmt.Errorf("control socket: %s exists and is not a socket", path)
	}
	conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "unix", path)
	if err == nil {
		return errors.Join(&SocketInUseError{path}, conn.Close())
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("control socket: %w", err)
	}
	return nil
}
