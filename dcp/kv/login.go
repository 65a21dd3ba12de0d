package kv

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/xdg-go/scram"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Mechanism is a SASL mechanism, spelled the way engines spell it.
type Mechanism string

// The mechanisms. SCRAM proves that both sides know the password, without sending it.
// PLAIN sends it.
const (
	ScramSHA512 Mechanism = "SCRAM-SHA512"
	ScramSHA256 Mechanism = "SCRAM-SHA256"
	ScramSHA1   Mechanism = "SCRAM-SHA1"
	Plain       Mechanism = "PLAIN"
)

// DefaultMechanisms are all mechanisms, strongest first.
func DefaultMechanisms() []Mechanism { return []Mechanism{ScramSHA512, ScramSHA256, ScramSHA1, Plain} }

// authenticate logs in with the best allowed mechanism. It is a single step with one deadline.
func (h *handshake) authenticate(ctx context.Context) error {
	m, err := h.mechanism()
	if err != nil {
		return err
	}
	if m == Plain {
		err = h.plain()
	} else {
		err = h.scram(ctx, m)
	}
	if err != nil {
		return &AuthError{User: h.ep.Credentials.User, Mechanism: m, Err: err}
	}
	return nil
}

// mechanism chooses a SASL mechanism, and asks the node for its list only if that affects the
// choice. On an unencrypted connection, PLAIN must be allowed explicitly, even for a node on this
// machine: while an engine is down, any local user can listen on its port.
func (h *handshake) mechanism() (Mechanism, error) {
	allowed := h.ep.Mechanisms
	if len(allowed) == 0 {
		allowed = DefaultMechanisms()
	}
	safe := allowed
	if !h.ep.AllowPlainAuth && !h.ep.isEncrypted() {
		safe = slices.DeleteFunc(slices.Clone(allowed), func(m Mechanism) bool { return m == Plain })
	}
	switch {
	case len(safe) == 0:
		return "", ErrPlainRefused
	case len(allowed) == 1:
		return allowed[0], nil
	}
	listed, err := h.listMechanisms()
	if err != nil {
		return "", err
	}
	return chooseMechanism(allowed, safe, listed)
}

// listMechanisms asks the node which SASL mechanisms it supports. A node that does not know the
// command predates SCRAM.
func (h *handshake) listMechanisms() ([]Mechanism, error) {
	f, err := h.roundTrip(&mcbp.Packet{Opcode: mcbp.OpSASLListMechs})
	switch {
	case errors.Is(err, mcbp.StatusUnknownCommand), errors.Is(err, mcbp.StatusNotSupported):
		return []Mechanism{Plain}, nil
	case err != nil:
		return nil, err
	}
	var listed []Mechanism
	for word := range strings.FieldsSeq(string(f.Value())) {
		if m := Mechanism(word); slices.Contains(DefaultMechanisms(), m) && !slices.Contains(listed, m) {
			listed = append(listed, m)
		}
	}
	return listed, nil
}

// chooseMechanism returns the first mechanism in safe that the node lists. safe is the subset of
// allowed that can be used safely on this connection.
func chooseMechanism(allowed, safe, listed []Mechanism) (Mechanism, error) {
	for _, m := range safe {
		if slices.Contains(listed, m) {
			return m, nil
		}
	}
	return "", &MechanismError{
		Allowed: safe, Listed: listed, PlainRefused: slices.Contains(listed, Plain) && slices.Contains(allowed, Plain),
	}
}

func (h *handshake) plain() error {
	_, err := h.roundTrip(&mcbp.Packet{
		Opcode: mcbp.OpSASLAuth,
		Key:    []byte(Plain),
		Value:  []byte("\x00" + h.ep.Credentials.User + "\x00" + h.ep.Credentials.Password),
	})
	return err
}

// scram runs the SCRAM exchange. It sends our first message with SASL_AUTH and receives the node's
// challenge, then sends our proof with SASL_STEP and receives the node's proof.
func (h *handshake) scram(ctx context.Context, m Mechanism) error {
	c, first, err := newScramConversation(m, h.ep.Credentials)
	if err != nil {
		return err
	}
	f, err := h.exchange(&mcbp.Packet{Opcode: mcbp.OpSASLAuth, Key: []byte(m), Value: []byte(first)})
	switch {
	case err != nil:
		return err
	case f.Status() == mcbp.StatusSuccess:
		return fmt.Errorf("%w: it accepted the login without a challenge", ErrServerUnproven)
	case f.Status() != mcbp.StatusAuthContinue:
		return &StatusError{Op: f.Opcode(), Status: f.Status()}
	}
	proof, why := c.answer(string(f.Value()))
	if why != "" {
		return &ProtocolError{Answer: f.String(), Why: why}
	}
	if err := ctx.Err(); err != nil { // deriving the keys takes time and cannot be interrupted
		return err
	}
	f, err = h.roundTrip(&mcbp.Packet{Opcode: mcbp.OpSASLStep, Key: []byte(m), Value: []byte(proof)})
	if err != nil {
		return err
	}
	return c.verify(string(f.Value()))
}

// The range of SCRAM iteration counts that a node may ask for. Engines 7.2 ask for 4000. A count
// below the range would make the proof easy to brute-force; one above it adds no security, only
// work that cannot be interrupted.
const (
	minIterations = 4000
	maxIterations = 1 << 20
)

var scramHashes = map[Mechanism]scram.HashGeneratorFcn{ScramSHA512: scram.SHA512, ScramSHA256: scram.SHA256, ScramSHA1: scram.SHA1}

// errScramClient should never occur: the SCRAM library can only fail while normalising names, a
// step that we skip.
var errScramClient = errors.New("SCRAM client failed to start")

// scramConversation is the client side of RFC 5802. The library's errors quote the message they
// complain about, so they are not passed on.
type scramConversation struct {
	client *scramClient
	steps  *scram.ClientConversation
	nonce  string
}

// scramClient wraps the SCRAM library's client for one user and mechanism. It caches derived keys,
// because each derivation takes a few milliseconds, and a manager connects to every node several
// times for each bucket.
type scramClient struct {
	*scram.Client
	// salts are the salts for which the client has cached keys.
	salts map[string]bool
}

type scramUser struct {
	mechanism   Mechanism
	credentials Credentials
}

// Format never shows the password.
func (u scramUser) Format(f fmt.State, _ rune) { fmt.Fprint(f, u.mechanism, " ", u.credentials) }

// scramClients caches the clients in use. The cache is bounded, because peers choose the salts.
type scramClients struct {
	mu  sync.Mutex
	all map[scramUser]*scramClient
}

const (
	maxScramUsers = 16
	maxScramSalts = 256
	maxScramSalt  = 1 << 10
)

var scramClientsInUse = scramClients{all: map[scramUser]*scramClient{}}

func (s *scramClients) get(m Mechanism, as Credentials) (*scramClient, error) {
	who := scramUser{m, as}
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.all[who]; known != nil {
		return known, nil
	}
	client, err := scramHashes[m].NewClientUnprepped(as.User, as.Password, "")
	if err != nil {
		return nil, err
	}
	if len(s.all) >= maxScramUsers {
		clear(s.all)
	}
	s.all[who] = &scramClient{client.WithMinIterations(minIterations), map[string]bool{}}
	return s.all[who], nil
}

// recordSalt records that client will cache the keys for salt. A client with too many salts is not
// used again.
func (s *scramClients) recordSalt(client *scramClient, salt string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(salt) <= maxScramSalt {
		client.salts[salt] = true
	}
	if len(salt) > maxScramSalt || len(client.salts) > maxScramSalts {
		maps.DeleteFunc(s.all, func(_ scramUser, other *scramClient) bool { return other == client })
	}
}

// newScramConversation starts a conversation, and returns it with the client's first message. Names
// and passwords are used as given, without the normalisation that RFC 5802 §5.1 asks for, because
// engines do not normalise them either.
func newScramConversation(m Mechanism, who Credentials) (c *scramConversation, first string, err error) {
	client, err := scramClientsInUse.get(m, who)
	if err != nil {
		return nil, "", errScramClient
	}
	c = &scramConversation{client: client, steps: client.NewConversation()}
	first, err = c.steps.Step("")
	if err != nil {
		return nil, "", errScramClient
	}
	_, c.nonce, _ = strings.CutLast(first, ",r=")
	return c, first, nil
}

// answer returns our proof for the node's challenge, or why the challenge is unacceptable.
func (c *scramConversation) answer(challenge string) (proof, why string) {
	if why := badChallenge(challenge, c.nonce); why != "" {
		return "", why
	}
	_, salt, _ := strings.Cut(challenge, ",") // includes the number of iterations
	scramClientsInUse.recordSalt(c.client, salt)
	proof, err := c.steps.Step(challenge)
	if err != nil {
		return "", "the challenge is malformed"
	}
	return proof, ""
}

// badChallenge returns why challenge is unacceptable, or "". It checks only the parts that
// determine the cost of computing the proof, or that deserve a specific error.
func badChallenge(challenge, nonce string) (why string) {
	fields := strings.Split(challenge, ",")
	if len(fields) < 3 || !strings.HasPrefix(fields[0], "r=") ||
		!strings.HasPrefix(fields[1], "s=") || !strings.HasPrefix(fields[2], "i=") {
		return "the challenge is malformed"
	}
	if theirs := fields[0][len("r="):]; !strings.HasPrefix(theirs, nonce) || theirs == nonce {
		return "the challenge does not extend our nonce"
	}
	salt, err := base64.StdEncoding.DecodeString(fields[1][len("s="):])
	if err != nil || len(salt) == 0 {
		return "the challenge has no salt"
	}
	iterations, err := strconv.ParseUint(fields[2][len("i="):], 10, 32)
	if err != nil {
		return "the challenge has no number of iterations"
	}
	if iterations < minIterations || iterations > maxIterations {
		return fmt.Sprintf("the challenge asks for %d iterations, must be %d to %d", iterations, minIterations, maxIterations)
	}
	return ""
}

// verify checks the node's proof.
func (c *scramConversation) verify(final string) error {
	if _, err := c.steps.Step(final); err != nil || !c.steps.Valid() {
		return ErrServerUnproven
	}
	return nil
}

// secrets holds the sent data that must never appear in an error: the password first, then the
// login messages. A peer that does not speak the protocol may echo this data. The echo looks like a
// malformed frame header, and the resulting error would show its bytes.
type secrets [][]byte

// secretPiece is the number of consecutive bytes of a secret that counts as a leak.
const secretPiece = 4

// errRedacted replaces the error about a malformed frame that echoes a secret. Even the numbers in
// the original error may have been decoded from the secret's bytes.
var errRedacted error = &mcbp.MalformedError{Why: "redacted, because it repeats part of the login"}

// redact returns err, or errRedacted if err shows a header with part of a secret.
func (s secrets) redact(err error) error {
	var malformed *mcbp.MalformedError
	if errors.As(err, &malformed) && s.in(malformed.Header[:]) {
		return errRedacted
	}
	return err
}

// withoutPassword returns word, which came from the node, or "" if word is a substring of the
// password.
func (s secrets) withoutPassword(word string) string {
	if bytes.Contains(s[0], []byte(word)) {
		return ""
	}
	return word
}

func (s secrets) in(header []byte) bool {
	for i, words := range s {
		n := min(len(words), secretPiece)
		for at := 0; n > 0 && at+n <= len(words); at++ {
			if bytes.Contains(header, words[at:at+n]) {
				return true
			}
		}
		// An echo of the password may overlap the start or end of the header by just a few bytes.
		// Don't look for such short matches with login messages, which begin like any harmless
		// header.
		for n := 1; i == 0 && n <= min(len(words), secretPiece-1); n++ {
			if bytes.HasPrefix(header, words[len(words)-n:]) || bytes.HasSuffix(header, words[:n]) {
				return true
			}
		}
	}
	return false
}
