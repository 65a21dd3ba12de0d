package clientcheck

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file makes a single attempt to connect to a port, and interprets the outcome.

// attemptTimeout is how long SDKs wait for a new connection by default.
const attemptTimeout = 10 * time.Second

// maxAnswer limits how much of the management port's answer is read.
const maxAnswer = 16 << 10

// try makes one attempt to connect to a port, and treats a panic as an inconclusive result. A panic
// can come from callbacks that the embedding program has put in the TLS settings. It must not crash
// this actor: after repeated crashes the supervisor would give up, which would also restart the
// actors that run failovers and rebalances.
func (o *Options) try(ctx context.Context, port Port) (r result) {
	if crash := task.Guard(o.Log, func() error { r = o.connect(ctx, port); return nil }); crash != nil {
		return result{isInconclusive: true, reason: printable.Line(crash.Error())}
	}
	return r
}

// connect connects to a port, and makes one request that needs no login. The request matters,
// because an engine without a free connection accepts the socket before it closes it.
func (o *Options) connect(ctx context.Context, port Port) result {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	conn, err := o.Dial(ctx, "tcp", port.Addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return result{failure: cluster.ProblemConnection, reason: "nothing listens there, or a firewall rejects them"}
	} else if err != nil {
		return result{isInconclusive: true, reason: "it has no route there: " + printable.Line(err.Error())}
	}
	defer kv.Abort(conn)
	stop := context.AfterFunc(ctx, func() { kv.Abort(conn) })
	defer stop()

	var r result
	session := conn
	if o.TLS != nil {
		if session, r = o.encrypt(ctx, conn, port); session == nil {
			return r
		}
	}
	if port.IsManagement {
		err = askManagementPort(session, port.Addr)
	} else {
		err = askEngine(session)
	}
	if err != nil {
		failed := failedExchange(ctx, err)
		failed.first = r.first
		return failed
	}
	return r
}

// encrypt does a full TLS handshake. It returns the encrypted connection, and a result that says
// whether a client would accept the port's certificates. The connection is nil if the handshake
// can't be done, or if a client would reject the certificates.
func (o *Options) encrypt(ctx context.Context, conn net.Conn, port Port) (net.Conn, result) {
	own, err := o.TLS()
	if err != nil || own == nil {
		return nil, result{isInconclusive: true, reason: fmt.Sprintf("its own TLS settings can't be used: %v", err)}
	}
	host, _, _ := net.SplitHostPort(port.Addr)
	if own.ServerName != "" && !port.IsManagement {
		host = own.ServerName // the port may choose its certificate by this name
	}
	// Skip verification during the handshake, whose errors don't distinguish an expired issuer from
	// an unknown one. This is safe, because we send nothing secret. The certificates are verified
	// afterwards, by judgeChain.
	client := tls.Client(conn, &tls.Config{
		InsecureSkipVerify: true, ServerName: host, Certificates: own.Certificates, GetClientCertificate: own.GetClientCertificate,
	})
	if err := client.HandshakeContext(ctx); err != nil {
		return nil, failedExchange(ctx, err)
	}
	r := judgeChain(client.ConnectionState().PeerCertificates, own, port, time.Now())
	if r.failure != "" {
		return nil, r
	}
	return client, r
}

// askEngine sends HELLO, as SDKs do first. Any answer shows that the engine has taken the
// connection.
func askEngine(conn net.Conn) error {
	hello := mcbp.Packet{Magic: mcbp.MagicRequest, Opcode: mcbp.OpHello, Key: []byte("shearpin-client-check")}
	if _, err := conn.Write(hello.Append(nil)); err != nil {
		return err
	}
	var header [mcbp.HeaderLen]byte
	_, err := io.ReadFull(conn, header[:])
	if err == nil && mcbp.Magic(header[0]) != mcbp.MagicResponse {
		return errors.New("the answer isn't that of a KV engine")
	}
	return err
}

// askManagementPort sends a request without a password. Any HTTP response shows that the port
// works, even a response that refuses the request.
func askManagementPort(conn net.Conn, addr string) error {
	if _, err := fmt.Fprintf(conn, "HEAD /pools HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", addr); err != nil {
		return err
	}
	answer, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxAnswer)), &http.Request{Method: http.MethodHead})
	if err != nil {
		return err
	}
	return answer.Body.Close()
}

// failedExchange interprets an error on a connection that the port had accepted.
func failedExchange(ctx context.Context, err error) result {
	alert, isNetError := errors.AsType[*net.OpError](err)
	isAlert := isNetError && alert.Op == "remote error" // crypto/tls wraps the peer's alerts like this
	isClosed := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.EPIPE) ||
		errors.Is(err, syscall.ECONNRESET)
	switch {
	case ctx.Err() != nil:
		return result{failure: cluster.ProblemConnection, reason: fmt.Sprintf("it doesn't answer them within %v", attemptTimeout)}
	case isAlert && isAboutClientCertificate(alert.Err):
		return result{isInconclusive: true, reason: "the port doesn't accept the manager's client certificate: " + alert.Err.Error()}
	case isAlert, errors.As(err, new(tls.RecordHeaderError)):
		return result{failure: cluster.ProblemCertificate, reason: "the TLS handshake fails: " + printable.Line(err.Error())}
	case isClosed:
		return result{failure: cluster.ProblemConnection, reason: "it closes their connections at once, as it does when it has none left"}
	}
	return result{failure: cluster.ProblemConnection, reason: printable.Line(err.Error())}
}

// isAboutClientCertificate reports whether a server's TLS alert complains of a bad or missing
// client certificate. Such an alert concerns only the manager's test connection: applications have
// their own certificates, and may still be able to connect.
func isAboutClientCertificate(alert error) bool {
	const badCertificate, unknownCA, certificateRequired = 42, 48, 116
	for code := range tls.AlertError(certificateRequired + 1) {
		isListed := (badCertificate <= code && code <= unknownCA) || code == certificateRequired
		// Compare the text, because crypto/tls doesn't expose the code of a received alert.
		if isListed && alert.Error() == code.Error() {
			return true
		}
	}
	return false
}
