package relay

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync"
)

// tlsBatch is the maximum number of bytes that are read from a TLS socket, or encrypted for it, at
// a time. A batch fits into the CPU's cache.
const tlsBatch = 256 << 10

var errTLSBacklog = errors.New("too many unsent TLS messages")

// UnderTLS wraps a socket that is about to be passed to [tls.Client] or [tls.Server]. A relay can
// then read and write many records with one system call, where crypto/tls makes one for each. Until
// a relay gets the TLS connection, the wrapper changes nothing.
func UnderTLS(socket net.Conn) net.Conn { return &recordSocket{Conn: socket} }

// recordSocket buffers encrypted records between a TLS connection and its socket. Its buffers come
// from a pool, so an idle socket holds none.
type recordSocket struct {
	net.Conn

	// Only the reading goroutine uses these fields.
	in       buffer
	class    int   // size class of the next read-ahead buffer; 0 disables reading ahead
	draining bool  // Read must not wait for the socket
	failure  error // an error that came together with data, and is returned next

	// crypto/tls may also write during a read, to answer a key update. That answer is held back
	// until the next write of data, as TLS 1.3 allows.
	mu      sync.Mutex
	holding bool // an outlet does the writing
	out     []byte
}

// recordSocketOf returns nil unless conn is a TLS connection over [UnderTLS] that has finished its
// handshake.
func recordSocketOf(conn net.Conn) *recordSocket {
	if secure, ok := conn.(*tls.Conn); ok {
		if s, ok := secure.NetConn().(*recordSocket); ok && secure.ConnectionState().HandshakeComplete {
			return s
		}
	}
	return nil
}

// decrypt waits for one TLS record and decrypts it into p, followed by any records that have
// already arrived, as far as they fit. class is the size class of the direction's buffer. decrypt
// reads ahead by more than that size, because the direction's buffer would otherwise never fill up
// and grow. With the smallest class the wait has no deadline, so decrypt borrows no read-ahead
// buffer.
func (s *recordSocket) decrypt(secure net.Conn, p []byte, class int) (n int, err error) {
	if s.failure != nil {
		return 0, s.failure
	}
	s.class = 0
	if class > 0 {
		s.class = min(class+1, classFor(tlsBatch))
	}
	for n < len(p) && err == nil {
		var more int
		s.draining = n > 0
		more, err = secure.Read(p[n:])
		n += more
	}
	if n == 0 {
		return 0, err
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		s.failure = err
	}
	return n, nil
}

func (s *recordSocket) Read(p []byte) (int, error) {
	if len(s.in.pending()) == 0 {
		switch {
		case s.draining:
			return 0, os.ErrDeadlineExceeded // crypto/tls survives this error, and keeps a partial record
		case s.class == 0:
			return s.Conn.Read(p)
		}
		s.in = buffer{bytes: takeBuffer(s.class), class: s.class}
		var err error
		if s.in.end, err = s.Conn.Read(s.in.bytes); s.in.end == 0 {
			s.in.free()
			return 0, err
		}
	}
	n := copy(p, s.in.pending())
	s.in.consume(n)
	if len(s.in.pending()) == 0 {
		s.in.free()
	}
	return n, nil
}

// hold makes Write collect records for encrypt to return, instead of sending them. It returns the
// underlying socket, to which the caller must write those records.
func (s *recordSocket) hold() net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holding = true
	return s.Conn
}

// encrypt returns the TLS records for b, preceded by any records that crypto/tls has written since
// the last call. The result uses the buffer space if it fits.
func (s *recordSocket) encrypt(secure net.Conn, b, space []byte) ([]byte, error) {
	s.mu.Lock()
	s.out = append(space[:0], s.out...)
	s.mu.Unlock()
	_, err := secure.Write(b)
	s.mu.Lock()
	records := s.out
	s.out = nil
	s.mu.Unlock()
	return records, err
}

func (s *recordSocket) Write(p []byte) (int, error) {
	s.mu.Lock()
	if !s.holding {
		s.mu.Unlock()
		return s.Conn.Write(p)
	}
	defer s.mu.Unlock()
	if len(s.out) > 2*tlsBatch {
		return 0, errTLSBacklog
	}
	s.out = append(s.out, p...)
	return len(p), nil
}
