//go:build !386 && !s390x

package relay

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// pipeSize is the pipe size to ask for: the most that an unprivileged process may have. The kernel
// may grant less.
const pipeSize = 1 << 20

// leastPipe is the smallest pipe that is still faster than copying. The kernel grants smaller ones
// to users whose pipes already take up too much memory.
const leastPipe = 64 << 10

// splicer forwards bytes from one TCP socket to another with splice(2), without copying them into
// our memory. The bytes go through a pipe, which is opened on first use and closed by the method
// release.
//
// A splicer can also peek at a frame's header while leaving it in the socket, so that the whole
// frame can be forwarded this way.
type splicer struct {
	d        *direction
	src, dst syscall.RawConn
	r, w     int // the pipe
	size     int // size of the pipe
	least    int // smallest useful size; a field for tests
	open     bool
	unusable bool // the kernel refused, and would again

	// These fields pass arguments and results to and from the callbacks that we give to
	// syscall.RawConn. A new closure for each call would allocate, so the callbacks are created
	// once.
	want     int
	done     int
	err      error
	in, push func(fd uintptr) bool

	// offset is the position in the socket's unread bytes at which to peek for a header.
	offset      int32
	header      [mcbp.HeaderLen]byte
	near        bool // the kernel can look only at the first unread bytes (Linux before 6.9)
	tryPeek     func(fd uintptr)
	peekOrSleep func(fd uintptr) bool
}

// newSplicer returns nil unless both sockets are plain TCP.
func newSplicer(d *direction) *splicer {
	src, ok := d.src.(*net.TCPConn)
	if !ok {
		return nil
	}
	dst, ok := d.out.conn.(*net.TCPConn)
	if !ok {
		return nil
	}
	s := &splicer{d: d, least: leastPipe}
	var err error
	if s.src, err = src.SyscallConn(); err != nil {
		return nil
	}
	if s.dst, err = dst.SyscallConn(); err != nil {
		return nil
	}
	s.in = func(fd uintptr) bool { return s.splice(int(fd), s.w) }
	s.push = func(fd uintptr) bool { return s.splice(s.r, int(fd)) }
	s.tryPeek = func(fd uintptr) { s.peekHeader(fd) }
	s.peekOrSleep = func(fd uintptr) bool { return s.peekHeader(fd) }
	return s
}

// splice moves up to want bytes, once. It returns false if it would have to wait.
func (s *splicer) splice(from, to int) bool {
	const moveNonblock = 0x1 | 0x2 // SPLICE_F_MOVE, SPLICE_F_NONBLOCK
	for {
		n, err := syscall.Splice(from, nil, to, nil, s.want, moveNonblock)
		switch {
		case errors.Is(err, syscall.EINTR):
			continue
		case errors.Is(err, syscall.EAGAIN):
			return false
		}
		s.done, s.err = max(0, int(n)), err
		return true
	}
}

// move forwards up to n bytes from one socket to the other, and returns how many. A result of 0
// without an error means that splicing isn't available, and the caller must read and write the
// bytes itself. The caller must hold the outlet's write lock.
func (s *splicer) move(n int) (moved int, err error) {
	if s == nil || s.unusable || !s.acquire() {
		return 0, nil
	}
	got, err := s.receive(min(n, s.size))
	if err != nil || got == 0 {
		return 0, err
	}
	return got, s.send(got)
}

// receive moves up to n bytes from the socket into the empty pipe.
func (s *splicer) receive(n int) (int, error) {
	s.want = n
	for {
		if err := s.d.arm(time.Now()); err != nil {
			return 0, err
		}
		err := s.src.Read(s.in)
		if err == nil {
			err = s.err
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			s.d.buf.shrink()
			continue
		case errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.ENOSYS):
			s.unusable = true
			s.release()
			return 0, nil
		case err != nil:
			return 0, s.d.readFailure(err, true)
		case s.done == 0:
			return 0, s.d.readFailure(io.EOF, true)
		}
		s.d.meter.read(s.done, time.Since(s.d.r.start))
		return s.done, nil
	}
}

// send moves the n bytes in the pipe to the other socket.
func (s *splicer) send(n int) error {
	w := s.d.out.begin()
	for n > 0 {
		if err := w.arm(); err != nil {
			return err
		}
		s.want = n
		s.done = 0
		s.err = nil
		err := s.dst.Write(s.push)
		if err == nil {
			err = s.err
		}
		n -= s.done
		if err := w.judge(s.done, err); err != nil {
			return err
		}
	}
	return nil
}

func (s *splicer) acquire() bool {
	if s.open {
		return true
	}
	var fds [2]int
	if err := syscall.Pipe2(fds[:], syscall.O_CLOEXEC|syscall.O_NONBLOCK); err != nil {
		return false // out of file descriptors; copying needs none
	}
	s.r = fds[0]
	s.w = fds[1]
	s.open = true
	size, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(s.w), syscall.F_SETPIPE_SZ, pipeSize)
	if errno != 0 {
		size, _, _ = syscall.Syscall(syscall.SYS_FCNTL, uintptr(s.w), syscall.F_GETPIPE_SZ, 0)
	}
	if s.size = int(size); s.size < s.least {
		s.release()
		return false
	}
	return true
}

// peek returns the header at offset in the unread bytes, or nil if it has not arrived completely.
// It is valid until the next call.
func (s *splicer) peek(offset int) mcbp.Frame {
	if s == nil || s.unusable || (s.near && offset > 0) {
		return nil
	}
	s.offset, s.done = int32(offset), 0
	if s.src.Control(s.tryPeek) != nil {
		return nil
	}
	return s.peekedHeader()
}

// peekedHeader returns the header found by the last peek, or nil if it was incomplete
// or the peek failed.
func (s *splicer) peekedHeader() mcbp.Frame {
	if s.err != nil || s.done < len(s.header) {
		return nil
	}
	return s.header[:]
}

// await waits until the socket has data, and returns the frame header at its start, leaving the
// bytes in the socket. If it can't peek at a whole header, it returns nil, and the caller must read
// the bytes normally.
//
// Waiting for the rest of a partial header could hang. The kernel counts a whole segment against
// the receive buffer until its last byte has been read, so there may be no room for more data.
func (s *splicer) await() (mcbp.Frame, error) {
	if s == nil || s.unusable {
		return nil, nil
	}
	for {
		if err := s.d.arm(time.Now()); err != nil {
			return nil, s.d.readFailure(err, false)
		}
		s.offset = 0
		err := s.src.Read(s.peekOrSleep)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			s.d.buf.shrink()
			s.release()
			continue
		}
		return s.peekedHeader(), s.d.readFailure(err, false)
	}
}

// peekHeader copies a header without taking it out of the socket. It returns false if
// nothing has arrived.
func (s *splicer) peekHeader(fd uintptr) bool {
	const peekOffset = 42 // SO_PEEK_OFF
	s.done, s.err = 0, nil
	if !s.near {
		_, _, errno := syscall.Syscall6(syscall.SYS_SETSOCKOPT, fd, syscall.SOL_SOCKET, peekOffset,
			uintptr(unsafe.Pointer(&s.offset)), unsafe.Sizeof(s.offset), 0)
		if s.near = errno != 0; s.near && s.offset > 0 {
			s.err = errno
			return true
		}
	}
	for {
		n, _, errno := syscall.Syscall6(syscall.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(&s.header)), uintptr(len(s.header)),
			syscall.MSG_PEEK|syscall.MSG_DONTWAIT, 0, 0)
		switch errno {
		case 0:
			s.done = int(n)
			return true
		case syscall.EINTR:
		case syscall.EAGAIN:
			return false
		default:
			s.err = errno
			return true
		}
	}
}

// hasPipe reports whether there is an open pipe.
func (s *splicer) hasPipe() bool { return s != nil && s.open }

// release closes the pipe. The next use opens a new one.
func (s *splicer) release() {
	if s == nil || !s.open {
		return
	}
	s.open = false
	_ = syscall.Close(s.r)
	_ = syscall.Close(s.w)
}
