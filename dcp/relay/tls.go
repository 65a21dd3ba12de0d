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

// UnderTLS makes TLS cheaper for a relay. Use it to wrap a socket before you pass the socket to
// [tls.Client] or [tls.Server]. A relay can then read or write many TLS records with one system
// call, whereas crypto/tls makes one call per record. The wrapper has no effect until the TLS
// connection is given to a relay.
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

	// These fields need a lock, because crypto/tls may also write from the reading goroutine, to
	// reply to a key update. We only send that reply with the next data, as TLS 1.3 allows.
	mu      sync.Mutex
	holding bool // an outlet does the writing
	out     []byte
}

// recordSocketOf returns the [UnderTLS] wrapper beneath a TLS connection. It returns nil if conn
// isn't TLS, has no such wrapper, or hasn't finished its handshake.
func recordSocketOf(conn net.Conn) *recordSocket {
	if secure, ok := conn.(*tls.Conn); ok {
		if s, ok := secure.NetConn().(*recordSocket); ok && secure.ConnectionState().HandshakeComplete {
			return s
		}
	}
	return nil
}

// decrypt reads decrypted data into p. It waits for one TLS record, and then adds as much as fits
// of the records that have already arrived. The class argument is the index in [bufferSizes] of the
// caller's buffer.
func (s *recordSocket) decrypt(secure net.Conn, p []byte, class int) (n int, err error) {
	if s.failure != nil {
		return 0, s.failure
	}
	// Read ahead to save system calls. Use the next size in bufferSizes, so that there is enough
	// data to fill p; the caller only enlarges a buffer that gets filled. Don't read ahead if p has
	// the smallest size, since the connection may be idle.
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

// hold switches the socket to batched writing, and returns the underlying connection. From then on,
// Write only collects TLS records. The caller must get them from [recordSocket.encrypt], and write
// them to the returned connection.
func (s *recordSocket) hold() net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holding = true
	return s.Conn
}

// encrypt encrypts b and returns the TLS records, without sending them. Any records that crypto/tls
// has written on its own since the last call come first. The last argument is scratch memory, in
// which the result is built if it fits.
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
