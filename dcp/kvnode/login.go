package kvnode

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"hash"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/xdg-go/scram"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxSASLMessage bounds a client's message, in bytes. Names, passwords and nonces are far shorter.
const maxSASLMessage = 4 << 10

// mechPlain sends the password itself.
const mechPlain = "PLAIN"

// saslMechanisms are all mechanisms, strongest first.
func saslMechanisms() []string {
	names := make([]string, 0, len(scramMechanisms)+1)
	for _, m := range scramMechanisms {
		names = append(names, m.name)
	}
	return append(names, mechPlain)
}

// offers reports whether clients may use a mechanism.
func (o *Options) offers(mechanism string) bool {
	return len(o.Mechanisms) == 0 || slices.Contains(o.Mechanisms, mechanism)
}

// login is a SCRAM conversation in progress. A connection has at most one, between the answer to
// its AUTH and its next SASL message.
type login struct {
	mechanism string
	// steps holds the server's side of the SCRAM exchange. A user may have several valid passwords,
	// and we don't know which one the client will use, so there is one conversation for each. They
	// share a salt and nonce, so the client sees only one.
	steps []*scram.ServerConversation
	// user is the name of the user who is logging in. It is empty if the client uses the node's own
	// account, [Options].User.
	user string
}

// saslList answers SASL_LIST_MECHS.
func (c *conn) saslList(f mcbp.Frame) *mcbp.Packet {
	offered := slices.DeleteFunc(saslMechanisms(), func(name string) bool { return !c.node.opts.offers(name) })
	return success(f, []byte(strings.Join(offered, " ")))
}

// saslAuth answers SASL_AUTH, which always starts a new login.
func (c *conn) saslAuth(f mcbp.Frame) *mcbp.Packet {
	c.login = nil
	name := string(f.Key())
	switch {
	case f.ExtrasLen() != 0 || len(f.Value()) > maxSASLMessage:
		return c.refuseLogin(f)
	case name == mechPlain && c.node.opts.offers(mechPlain):
		return c.authPlain(f)
	}
	return c.authScram(name, f)
}

// authPlain performs a SASL PLAIN login. The request's value holds an authorization identity, a
// user name and a password, separated by NUL bytes.
func (c *conn) authPlain(f mcbp.Frame) *mcbp.Packet {
	parts := bytes.Split(f.Value(), []byte{0})
	if len(parts) != 3 {
		return c.refuseLogin(f)
	}
	if other := c.node.hashesOf(string(parts[1])); other != nil && other.accepts(parts[2]) {
		return c.letIn(string(parts[1]), mcbp.Response(f, mcbp.StatusSuccess))
	}
	user := subtle.ConstantTimeCompare(parts[1], []byte(c.node.opts.User))
	password := subtle.ConstantTimeCompare(parts[2], []byte(c.node.opts.Password))
	if (user != 1 && !c.node.opts.open()) || password != 1 || c.node.opts.onlyFiles() {
		return c.refuseLogin(f)
	}
	return c.letIn("", mcbp.Response(f, mcbp.StatusSuccess))
}

// authScram answers SCRAM's first message with a challenge.
func (c *conn) authScram(mechanism string, f mcbp.Frame) *mcbp.Packet {
	account := c.node.scram[mechanism]
	if account == nil {
		return c.refuseLogin(f)
	}
	l := &login{mechanism: mechanism}
	nonce := rand.Text()
	challenge := ""
	var others []scram.StoredCredentials
	lookup := func(name string) (scram.StoredCredentials, error) {
		if hashes := c.node.hashesOf(name); hashes != nil && others == nil {
			others = hashes.scram(mechanism)
		}
		if len(others) == 0 {
			return account.lookup(name)
		}
		l.user = name
		return others[len(l.steps)], nil
	}
	for len(l.steps) < max(1, len(others)) { // the first step reveals the user's name
		server, err := account.mechanism.server.NewServer(lookup)
		if err != nil {
			return c.refuseLogin(f)
		}
		steps := server.WithNonceGenerator(func() string { return nonce }).NewConversation()
		if challenge, err = steps.Step(string(f.Value())); err != nil {
			return c.refuseLogin(f)
		}
		l.steps = append(l.steps, steps)
	}
	c.login = l
	p := mcbp.Response(f, mcbp.StatusAuthContinue)
	p.Value = []byte(challenge)
	return p
}

// saslStep answers SASL_STEP, which carries the client's proof, with the node's proof. Any error
// ends the SASL exchange.
func (c *conn) saslStep(f mcbp.Frame) *mcbp.Packet {
	l := c.login
	c.login = nil
	if l == nil || string(f.Key()) != l.mechanism || f.ExtrasLen() != 0 || len(f.Value()) > maxSASLMessage {
		return c.refuseLogin(f)
	}
	for _, steps := range l.steps {
		final, err := steps.Step(string(f.Value()))
		other := steps.AuthzID() != "" && steps.AuthzID() != steps.Username()
		known := l.user != "" || c.node.opts.open() || (steps.Username() == c.node.opts.User && !c.node.opts.onlyFiles())
		if err == nil && steps.Valid() && !other && known {
			return c.letIn(l.user, success(f, []byte(final)))
		}
	}
	return c.refuseLogin(f)
}

// letIn completes a successful login. It marks the connection as logged in, queues the given
// answer, and then starts announcing cluster configurations if the client has asked for that. It
// queues the answer itself, and returns nil, so that no announcement can overtake the answer.
func (c *conn) letIn(user string, answer *mcbp.Packet) *mcbp.Packet {
	c.authenticated, c.user = true, user
	c.loggedIn.Store(&user)
	c.reply(answer)
	c.announce()
	return nil
}

// refuseLogin refuses a login without saying why.
func (c *conn) refuseLogin(f mcbp.Frame) *mcbp.Packet {
	c.node.log.Info("authentication_failed", "peer", c.socket.RemoteAddr().String())
	return c.answer(f, mcbp.StatusAuthError)
}

const scramSaltLen = 16

// scramMechanism is a SCRAM variant, with the name that engines use for it.
type scramMechanism struct {
	name    string
	newHash func() hash.Hash
	server  scram.HashGeneratorFcn
}

var scramMechanisms = []scramMechanism{
	{"SCRAM-SHA512", sha512.New, scram.SHA512},
	{"SCRAM-SHA256", sha256.New, scram.SHA256},
	{"SCRAM-SHA1", sha1.New, scram.SHA1},
}

// scramAccount holds the credentials of the node's own account, [Options].User, for one SCRAM
// mechanism.
//
// It also handles unknown user names, because a client must not be able to tell that a name is
// unknown. Such a login proceeds as usual, and only fails at the last step, when the client's proof
// is rejected. Its salt is derived from the name, so that repeated attempts see the same salt. It
// uses the real account's keys, so that it takes as much work as a real login.
type scramAccount struct {
	mechanism  scramMechanism
	iterations int
	user       string
	// open means that the node has no user accounts, and so requires no login.
	open bool
	// saltKey is the secret from which salts are derived, for the real user name and for unknown
	// names alike. It is random, so a client can't tell from a salt whether the user exists.
	saltKey []byte
	// keys are derived on first use.
	keys func() (scram.StoredCredentials, error)
}

// open reports whether the node has no account.
func (o *Options) open() bool { return o.User == "" && o.Password == "" && o.PasswordFile == "" }

// onlyFiles reports whether all of the node's accounts come from PasswordFile.
func (o *Options) onlyFiles() bool { return o.User == "" && o.Password == "" && o.PasswordFile != "" }

// newScramAccounts creates a scramAccount for each mechanism that the node offers.
func newScramAccounts(o Options) map[string]*scramAccount {
	saltKey := make([]byte, sha256.Size)
	_, _ = rand.Read(saltKey) // it never fails
	accounts := make(map[string]*scramAccount, len(scramMechanisms))
	for _, m := range scramMechanisms {
		if !o.offers(m.name) {
			continue
		}
		a := &scramAccount{mechanism: m, iterations: o.Version.scramIterations(), user: o.User, open: o.open(), saltKey: saltKey}
		a.keys = sync.OnceValues(func() (scram.StoredCredentials, error) { return a.derive(o.Password) })
		accounts[m.name] = a
	}
	return accounts
}

// salt is the salt for a name, the same for the life of the node.
func (a *scramAccount) salt(name string) []byte {
	mac := hmac.New(sha256.New, a.saltKey)
	mac.Write([]byte(a.mechanism.name + "\x00" + name))
	return mac.Sum(nil)[:scramSaltLen]
}

// derive computes the account's SCRAM keys from its password (RFC 5802 §3). As in real engines,
// names and passwords are not normalised first.
func (a *scramAccount) derive(password string) (scram.StoredCredentials, error) {
	salt, newHash := a.salt(a.user), a.mechanism.newHash
	salted, err := pbkdf2.Key(newHash, password, salt, a.iterations, newHash().Size())
	if err != nil {
		return scram.StoredCredentials{}, err
	}
	stored := newHash()
	stored.Write(keyed(newHash, salted, "Client Key"))
	return scram.StoredCredentials{
		Salt: string(salt), Iters: a.iterations,
		StoredKey: stored.Sum(nil),
		ServerKey: keyed(newHash, salted, "Server Key"),
	}, nil
}

func keyed(newHash func() hash.Hash, key []byte, text string) []byte {
	mac := hmac.New(newHash, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// lookup returns the SCRAM credentials for the user called name. It returns credentials even for an
// unknown user, so that a client can't tell which users exist; see [scramAccount].
//
// A node without an account accepts any name with an empty password, because some clients always
// log in.
func (a *scramAccount) lookup(name string) (scram.StoredCredentials, error) {
	if a.open {
		return (&scramAccount{mechanism: a.mechanism, iterations: a.iterations, user: name, saltKey: a.saltKey}).derive("")
	}
	stored, err := a.keys()
	stored.Salt = string(a.salt(name))
	return stored, err
}

// A node with certificates accepts only TLS on its port. Clients still have to log in by SASL, even
// if they need a certificate.

var errNoCertificate = errors.New("kvnode: Options.TLS has no certificate")

// validTLS checks that a configuration works for a server.
func validTLS(c *tls.Config) error {
	if c != nil && len(c.Certificates) == 0 && c.GetCertificate == nil && c.GetConfigForClient == nil {
		return errNoCertificate
	}
	return nil
}

// wrap adds TLS to a socket, if the node uses it. Nothing is read or written yet.
func (n *Node) wrap(socket net.Conn) net.Conn {
	if n.opts.TLS == nil {
		return socket
	}
	return tls.Server(socket, n.opts.TLS)
}

// handshakeTLS performs the TLS handshake if the connection uses TLS. A peer that takes too long is
// disconnected.
func (c *conn) handshakeTLS() error {
	secured, ok := c.socket.(*tls.Conn)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.node.opts.IdleTimeout)
	defer cancel()
	err := secured.HandshakeContext(ctx)
	if err != nil && !isClosed(c.done) {
		c.node.log.Warn("tls_handshake_failed", "peer", c.socket.RemoteAddr().String(), "err", err)
	}
	return err
}

// rawConn returns the socket underneath any TLS layer. Closing that socket takes effect at once,
// whereas TLS would first send a closing message.
func rawConn(socket net.Conn) net.Conn {
	if secured, ok := socket.(*tls.Conn); ok {
		return secured.NetConn()
	}
	return socket
}
