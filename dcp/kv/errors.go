package kv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"unicode"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Steps of connecting, in order, for [ConnectError].
const (
	// StepConfig means that the endpoint or the bucket's name is invalid; nothing was dialled.
	StepConfig       = "config"
	StepDial         = "dial"
	StepTLS          = "tls"
	StepSASL         = "sasl"
	StepHello        = "hello"
	StepSelectBucket = "select_bucket"
	StepDCPOpen      = "dcp_open"
)

var (
	// ErrClosed means that the connection was closed or has broken.
	ErrClosed = errors.New("connection closed")
	// ErrPlainRefused means that the password was not sent, because the connection is not encrypted
	// and Endpoint.AllowPlainAuth is not set.
	ErrPlainRefused = errors.New("the password was not sent, " +
		"because SASL PLAIN would expose it to eavesdroppers: use TLS, or set allow_plain_auth to send it anyway")
	// ErrServerUnproven means that the node did not prove, as SCRAM requires, that it knows the
	// password. The node is either an impostor or does not implement SCRAM.
	ErrServerUnproven = errors.New("the node did not prove that it knows the password")
	// ErrNukeUnanswered means that [Nuke] sent its OPEN but got no answer: the old connection may
	// or may not be gone.
	ErrNukeUnanswered = errors.New("DCP_OPEN was not answered: the old connection may or may not be gone")
	// ErrBacklog means that the answers to a call arrived faster than the caller read them, and
	// overflowed the buffer.
	ErrBacklog = errors.New("too many unread answers")
)

// ConnectError is a failed attempt to connect.
type ConnectError struct {
	Node, Addr string
	// Step is one of the Step constants.
	Step string
	Err  error
}

func (e *ConnectError) Error() string {
	var dial *net.OpError
	if e.Step == StepDial && errors.As(e.Err, &dial) { // unwrap the dial error, which repeats the address
		cause := dial.Err
		if call := (*os.SyscallError)(nil); errors.As(cause, &call) {
			cause = call.Err
		}
		return fmt.Sprintf("connecting to %s (%s): %v", e.Node, e.Addr, cause)
	}
	return fmt.Sprintf("connecting to %s (%s): %s: %v", e.Node, e.Addr, e.Step, e.Err)
}

// Unwrap returns the cause.
func (e *ConnectError) Unwrap() error { return e.Err }

// MayReturn reports whether a connection error is temporary: the node is down, frozen or starting,
// or does not have the bucket at the moment. In that case, try again soon. Other failures, such as
// a refused password, last until somebody fixes the cause.
func MayReturn(err error) bool {
	var (
		failed  *ConnectError
		status  *StatusError
		feature *FeatureError
	)
	if !errors.As(err, &failed) {
		return false
	}
	switch failed.Step {
	case StepDial:
		return true
	case StepConfig:
		return false
	case StepTLS:
		return errors.Is(failed.Err, context.DeadlineExceeded) // a node without TLS may just close the connection
	case StepSASL:
		return errors.Is(failed.Err, context.DeadlineExceeded) || isConnectionLost(failed.Err)
	}
	if errors.As(err, &status) {
		return status.Status.Temporary() || (failed.Step == StepSelectBucket && status.Status == mcbp.StatusKeyNotFound)
	}
	return !errors.As(err, &feature)
}

// isConnectionLost reports whether a connection broke before the node had answered.
func isConnectionLost(err error) bool {
	if errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) { // a custom dialer may not wrap them
		return true
	}
	var socket *net.OpError
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		(errors.As(err, &socket) && (socket.Op == "read" || socket.Op == "write"))
}

// EndpointError reports an invalid field of an [Endpoint].
type EndpointError struct {
	Field string
	Err   error
}

func (e *EndpointError) Error() string { return fmt.Sprintf("Endpoint.%s: %v", e.Field, e.Err) }

// Unwrap returns the cause.
func (e *EndpointError) Unwrap() error { return e.Err }

// TLSFileError reports that one of the files of a [TLSFiles] cannot be used.
type TLSFileError struct {
	File string
	Err  error
}

func (e *TLSFileError) Error() string { return fmt.Sprintf("TLS file %q: %v", e.File, e.Err) }

// Unwrap returns the cause.
func (e *TLSFileError) Unwrap() error { return e.Err }

// MechanismError means that the node supports none of the allowed SASL mechanisms.
type MechanismError struct {
	// Allowed are the mechanisms allowed on this connection.
	Allowed []Mechanism
	// Listed are the mechanisms that the node supports, without any that this package
	// does not know.
	Listed []Mechanism
	// PlainRefused means that the login would have worked over an encrypted connection. errors.Is
	// then finds [ErrPlainRefused].
	PlainRefused bool
}

func (e *MechanismError) Error() string {
	text := fmt.Sprintf("no common SASL mechanism: allowed %v, listed %v", e.Allowed, e.Listed)
	if e.PlainRefused {
		text += ": " + ErrPlainRefused.Error()
	}
	return text
}

// Unwrap returns [ErrPlainRefused] or nil.
func (e *MechanismError) Unwrap() error {
	if e.PlainRefused {
		return ErrPlainRefused
	}
	return nil
}

// AuthError is a failed login.
type AuthError struct {
	User      string
	Mechanism Mechanism
	Err       error
}

func (e *AuthError) Error() string {
	return fmt.Sprintf("login of %q by %s: %v", e.User, e.Mechanism, e.Err)
}

// Unwrap returns the cause.
func (e *AuthError) Unwrap() error { return e.Err }

// FeatureError means that the node refused required features in HELLO.
type FeatureError struct {
	Missing []mcbp.Feature
}

func (e *FeatureError) Error() string {
	names := make([]string, len(e.Missing))
	for i, f := range e.Missing {
		names[i] = f.String()
	}
	return "features refused: " + strings.Join(names, ", ")
}

// ProtocolError reports an answer that matches no request, or that lacks the requested data. The
// two ends then disagree about the state of the connection.
type ProtocolError struct {
	// Answer describes the offending frame's header, or names the statistic that was requested.
	Answer string
	Why    string
}

func (e *ProtocolError) Error() string { return fmt.Sprintf("%s: %s", e.Why, e.Answer) }

// closedError wraps both ErrClosed and the error that broke the connection.
type closedError struct {
	node  string
	cause error
}

func (e *closedError) Error() string {
	if e.cause == nil {
		return fmt.Sprintf("kv %s: %v", e.node, ErrClosed)
	}
	return fmt.Sprintf("kv %s: %v: %v", e.node, ErrClosed, e.cause)
}

func (e *closedError) Unwrap() []error {
	if e.cause == nil {
		return []error{ErrClosed}
	}
	return []error{ErrClosed, e.cause}
}

// StatusError is an answer with a status other than success.
type StatusError struct {
	Op     mcbp.Opcode
	VB     uint16
	Status mcbp.Status
	// Message is the node's explanation; often empty.
	Message string
	// Privilege names the privilege that the user lacks, such as DcpConsumer. It is set only if the
	// status is mcbp.StatusNoAccess and the node names the privilege.
	Privilege string
	// Config is the cluster configuration that came with NOT_MY_VBUCKET; often empty. Errors from
	// the same connection share the slice, so do not modify it.
	Config []byte
}

func (e *StatusError) Error() string {
	text := fmt.Sprintf("%v vb %d: %v", e.Op, e.VB, e.Status)
	switch {
	case e.Message != "":
		text += ": " + e.Message
	case e.Privilege != "":
		text += ": the user lacks the privilege " + e.Privilege
	}
	return text
}

// Unwrap returns the status, so that errors.Is(err, mcbp.StatusNotMyVBucket) works.
func (e *StatusError) Unwrap() error { return e.Status }

// maxMessage bounds, in bytes, how much of the node's message an error keeps.
const maxMessage = 200

// message extracts the text of an error answer: {"error":{"context":"…"}}, or plain text.
func message(f mcbp.Frame) string {
	var output struct {
		Error struct {
			Context string `json:"context"`
		} `json:"error"`
	}
	text := string(f.Value())
	if json.Unmarshal(f.Value(), &output) == nil {
		text = output.Error.Context
	}
	text = strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, text)
	return strings.ToValidUTF8(text[:min(len(text), maxMessage)], "")
}
