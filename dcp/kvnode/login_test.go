package kvnode_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"math/big"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/xdg-go/scram"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

var scramHashes = map[string]scram.HashGeneratorFcn{
	"SCRAM-SHA512": scram.SHA512, "SCRAM-SHA256": scram.SHA256, "SCRAM-SHA1": scram.SHA1,
}

func sasl(op mcbp.Opcode, mechanism, message string) *mcbp.Packet {
	return &mcbp.Packet{Opcode: op, Key: []byte(mechanism), Value: []byte(message)}
}

// challenge starts a login and returns the node's challenge.
func (c *client) challenge(mechanism string, steps *scram.ClientConversation) string {
	c.t.Helper()
	first, err := steps.Step("")
	require.NoError(c.t, err)
	f := c.do(sasl(mcbp.OpSASLAuth, mechanism, first))
	require.Equal(c.t, mcbp.StatusAuthContinue, f.Status())
	return string(f.Value())
}

func scramClient(t testing.TB, mechanism, user, password, authzID string) *scram.ClientConversation {
	t.Helper()
	c, err := scramHashes[mechanism].NewClientUnprepped(user, password, authzID)
	require.NoError(t, err)
	return c.NewConversation()
}

// scramLogin does both steps and returns the answer to the second.
func (c *client) scramLogin(mechanism, user, password, authzID string) (last mcbp.Frame, steps *scram.ClientConversation) {
	c.t.Helper()
	steps = scramClient(c.t, mechanism, user, password, authzID)
	proof, err := steps.Step(c.challenge(mechanism, steps))
	require.NoError(c.t, err)
	return c.do(sasl(mcbp.OpSASLStep, mechanism, proof)), steps
}

// in reports whether the connection is logged in.
func (c *client) in() bool {
	c.t.Helper()
	return c.do(&mcbp.Packet{Opcode: mcbp.OpListBuckets}).Status() == mcbp.StatusSuccess
}

func TestSCRAMAcceptsTheRightPassword(t *testing.T) {
	n := startNode(t, "n0")
	for mechanism := range scramHashes {
		t.Run(mechanism, func(t *testing.T) {
			c := connect(t, n)
			f, steps := c.scramLogin(mechanism, testUser, testPassword, "")
			require.Equal(t, mcbp.StatusSuccess, f.Status())
			_, err := steps.Step(string(f.Value()))
			require.NoError(t, err)
			assert.True(t, steps.Valid(), "the node knows the password too")
			assert.True(t, c.in())

			f, _ = connect(t, n).scramLogin(mechanism, testUser, testPassword, testUser)
			assert.Equal(t, mcbp.StatusSuccess, f.Status(), "as oneself")
		})
	}
}

// Some clients always log in, also without a name and a password.
func TestNodeWithoutAccountAcceptsAnyUserWithEmptyPassword(t *testing.T) {
	n := startNode(t, "n0", func(o *kvnode.Options) { o.User, o.Password = "", "" })
	for _, name := range []string{"", "anybody"} {
		f, _ := connect(t, n).scramLogin("SCRAM-SHA512", name, "", "")
		assert.Equal(t, mcbp.StatusSuccess, f.Status(), "%q", name)
		assert.Equal(t, mcbp.StatusSuccess, connect(t, n).do(sasl(mcbp.OpSASLAuth, "PLAIN", "\x00"+name+"\x00")).Status(), "%q", name)
		f, _ = connect(t, n).scramLogin("SCRAM-SHA512", name, "secret", "")
		assert.Equal(t, mcbp.StatusAuthError, f.Status(), "%q", name)
	}
}

func TestScramTakesNamesAndPasswordsAsTheyAre(t *testing.T) {
	for _, words := range []string{"a=b,c=2C", "soft\u00adhyphen", "thin\u2009space", "\u0627a"} {
		n := startNode(t, "n0", func(o *kvnode.Options) { o.User, o.Password = "u"+words, "p"+words })
		f, _ := connect(t, n).scramLogin("SCRAM-SHA256", "u"+words, "p"+words, "")
		assert.Equal(t, mcbp.StatusSuccess, f.Status(), "%q", words)
	}
}

func TestSCRAMRefusesWrongCredentials(t *testing.T) {
	n := startNode(t, "n0")
	for mechanism := range scramHashes {
		for name, who := range map[string][3]string{
			"password": {testUser, "wrong", ""}, "user": {"nobody", testPassword, ""}, "neither": {"", "", ""},
			"as another": {testUser, testPassword, "admin"},
		} {
			c := connect(t, n)
			f, _ := c.scramLogin(mechanism, who[0], who[1], who[2])
			assert.Equal(t, mcbp.StatusAuthError, f.Status(), "%s, wrong %s", mechanism, name)
			assert.Empty(t, f.Value())
			assert.False(t, c.in())
		}
	}
}

// saltOf returns the salt and the iterations for a user name.
func saltOf(t *testing.T, n *kvnode.Node, mechanism, user string) string {
	t.Helper()
	c := connect(t, n)
	_, salt, _ := strings.Cut(c.challenge(mechanism, scramClient(t, mechanism, user, "", "")), ",")
	return salt
}

// A client cannot find out whether a user exists.
func TestScramDoesNotRevealWhetherUserExists(t *testing.T) {
	n := startNode(t, "n0")
	seen := map[string]bool{}
	for mechanism := range scramHashes {
		for _, user := range []string{testUser, "nobody", "somebody"} {
			salt := saltOf(t, n, mechanism, user)
			assert.Equal(t, salt, saltOf(t, n, mechanism, user), "the same each time")
			assert.Regexp(t, `^s=[A-Za-z0-9+/]{22}==,i=4096$`, salt)
			assert.False(t, seen[salt], "to everybody his own")
			seen[salt] = true
		}
	}
	assert.NotEqual(t, saltOf(t, n, "SCRAM-SHA1", testUser), saltOf(t, startNode(t, "n1"), "SCRAM-SHA1", testUser))
}

func TestASASLExchangeEndsAtTheFirstError(t *testing.T) {
	const mechanism = "SCRAM-SHA256"
	n := startNode(t, "n0")
	for name, disturb := range map[string]func(c *client, proof string) mcbp.Status{
		"a wrong proof": func(c *client, proof string) mcbp.Status {
			return c.do(sasl(mcbp.OpSASLStep, mechanism, proof[:len(proof)-8]+"AAAAAAA=")).Status()
		},
		"no proof": func(c *client, _ string) mcbp.Status { return c.do(sasl(mcbp.OpSASLStep, mechanism, "")).Status() },
		"another mechanism": func(c *client, proof string) mcbp.Status {
			return c.do(sasl(mcbp.OpSASLStep, "SCRAM-SHA1", proof)).Status()
		},
		"a long proof": func(c *client, proof string) mcbp.Status {
			return c.do(sasl(mcbp.OpSASLStep, mechanism, "x="+strings.Repeat("x", 4096)+","+proof)).Status()
		},
		"extras": func(c *client, proof string) mcbp.Status {
			p := sasl(mcbp.OpSASLStep, mechanism, proof)
			p.Extras = []byte{0}
			return c.do(p).Status()
		},
		"another beginning": func(c *client, _ string) mcbp.Status { return c.do(sasl(mcbp.OpSASLAuth, mechanism, "n,,")).Status() },
	} {
		t.Run(name, func(t *testing.T) {
			c := connect(t, n)
			steps := scramClient(t, mechanism, testUser, testPassword, "")
			proof, err := steps.Step(c.challenge(mechanism, steps))
			require.NoError(t, err)
			assert.Equal(t, mcbp.StatusAuthError, disturb(c, proof))
			assert.Equal(t, mcbp.StatusAuthError, c.do(sasl(mcbp.OpSASLStep, mechanism, proof)).Status(), "the right proof comes too late")
			assert.False(t, c.in())
			f, _ := c.scramLogin(mechanism, testUser, testPassword, "")
			assert.Equal(t, mcbp.StatusSuccess, f.Status(), "but one may begin again")
		})
	}
	c := connect(t, n)
	steps := scramClient(t, mechanism, testUser, testPassword, "")
	proof, err := steps.Step(c.challenge(mechanism, steps))
	require.NoError(t, err)
	c.ok(sasl(mcbp.OpSASLStep, mechanism, proof))
	assert.Equal(t, mcbp.StatusAuthError, c.do(sasl(mcbp.OpSASLStep, mechanism, proof)).Status(), "no proof is good for two logins")
}

func TestMalformedLoginsAreRefused(t *testing.T) {
	n := startNode(t, "n0")
	for name, p := range map[string]*mcbp.Packet{
		"a token":         sasl(mcbp.OpSASLAuth, "OAUTHBEARER", "n,,\x01auth=Bearer x\x01\x01"),
		"no mechanism":    sasl(mcbp.OpSASLAuth, "", "n,,n=a,r=b"),
		"no message":      sasl(mcbp.OpSASLAuth, "SCRAM-SHA1", ""),
		"channel binding": sasl(mcbp.OpSASLAuth, "SCRAM-SHA1", "p=tls-exporter,,n=a,r=b"),
		"not text":        sasl(mcbp.OpSASLAuth, "SCRAM-SHA1", "\x00\xff\xfe"),
		"a long message":  sasl(mcbp.OpSASLAuth, "SCRAM-SHA1", "n,,n="+testUser+",r="+strings.Repeat("r", 4096)),
		"a step only":     sasl(mcbp.OpSASLStep, "SCRAM-SHA1", "c=biws,r=r,p=AAAA"),
		"plain, in steps": sasl(mcbp.OpSASLStep, "PLAIN", "\x00"+testUser+"\x00"+testPassword),
	} {
		c := connect(t, n)
		assert.Equal(t, mcbp.StatusAuthError, c.do(p).Status(), name)
		assert.False(t, c.in(), name)
	}
}

func TestOnlyConfiguredMechanismsAreAccepted(t *testing.T) {
	plain := sasl(mcbp.OpSASLAuth, "PLAIN", "\x00"+testUser+"\x00"+testPassword)
	c := connect(t, startNode(t, "n0", func(o *kvnode.Options) { o.Mechanisms = []string{"SCRAM-SHA1", "SCRAM-SHA512"} }))
	assert.Equal(t, "SCRAM-SHA512 SCRAM-SHA1", string(c.ok(&mcbp.Packet{Opcode: mcbp.OpSASLListMechs}).Value()))
	assert.Equal(t, mcbp.StatusAuthError, c.do(plain).Status())
	assert.Equal(t, mcbp.StatusAuthError, c.do(sasl(mcbp.OpSASLAuth, "SCRAM-SHA256", "n,,n="+testUser+",r=r")).Status())
	assert.False(t, c.in())
	f, _ := c.scramLogin("SCRAM-SHA512", testUser, testPassword, "")
	assert.Equal(t, mcbp.StatusSuccess, f.Status())

	c = connect(t, startNode(t, "n1", func(o *kvnode.Options) { o.Mechanisms = []string{"PLAIN"} }))
	assert.Equal(t, "PLAIN", string(c.ok(&mcbp.Packet{Opcode: mcbp.OpSASLListMechs}).Value()))
	assert.Equal(t, mcbp.StatusAuthError, c.do(sasl(mcbp.OpSASLAuth, "SCRAM-SHA512", "n,,n="+testUser+",r=r")).Status())
	c.ok(plain)

	_, err := kvnode.Start(kvnode.Options{Name: "n2", Mechanisms: []string{"PLAIN", "LOGIN"}})
	require.ErrorContains(t, err, `"LOGIN"`)
}

// certificate makes a certificate for the loopback address, and a pool that trusts it.
func certificate(t testing.TB) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool
}

func secured(c *tls.Config) func(*kvnode.Options) { return func(o *kvnode.Options) { o.TLS = c } }

// loginTLS is login over TLS.
func loginTLS(t testing.TB, n *kvnode.Node, config *tls.Config) *client {
	t.Helper()
	raw := connect(t, n)
	socket := tls.Client(raw.socket, config)
	c := &client{t: t, socket: socket}
	c.enter()
	c.choose(testBucket)
	return c
}

func TestANodeSpeaksTLS(t *testing.T) {
	cert, pool := certificate(t)
	n := startNode(t, "n0", secured(&tls.Config{Certificates: []tls.Certificate{cert}}))
	c := loginTLS(t, n, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"})
	c.setVBucket(7, mcbp.VBucketActive)
	big := string(make([]byte, 1<<20))
	c.set(7, "k", big)
	assert.Equal(t, big, string(c.get(7, "k").Value()))

	plain := connect(t, n)
	plain.write((&mcbp.Packet{Opcode: mcbp.OpNoop}).Frame())
	plain.awaitClosed()

	n.Kill()
	c.awaitClosed()
	require.NoError(t, n.Restart())
	again := &client{t: t, socket: tls.Client(connect(t, n).socket, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"})}
	again.ok(&mcbp.Packet{Opcode: mcbp.OpNoop})
}

// A client with a certificate still has to log in; one without cannot even try.
func TestNodeCanRequireClientCertificates(t *testing.T) {
	cert, pool := certificate(t)
	mine, trusted := certificate(t)
	n := startNode(t, "n0", secured(&tls.Config{
		Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: trusted,
	}))
	config := &tls.Config{RootCAs: pool, ServerName: "127.0.0.1", Certificates: []tls.Certificate{mine}}
	c := &client{t: t, socket: tls.Client(connect(t, n).socket, config)}
	assert.Equal(t, mcbp.StatusNoAccess, c.do(&mcbp.Packet{Opcode: mcbp.OpSelectBucket, Key: []byte(testBucket)}).Status())
	loginTLS(t, n, config)

	for _, certificates := range [][]tls.Certificate{nil, {cert}} {
		stranger := tls.Client(connect(t, n).socket, &tls.Config{RootCAs: pool, ServerName: "127.0.0.1", Certificates: certificates})
		require.NoError(t, stranger.SetDeadline(time.Now().Add(testTimeout)))
		_, err := stranger.Read(make([]byte, 1))
		require.ErrorContains(t, err, "certificate")
	}
}

// An unfinished handshake does not last forever, nor hold up a node that is stopping.
func TestUnfinishedHandshakesTimeOutAndDoNotBlockStop(t *testing.T) {
	cert, _ := certificate(t)
	n := startNode(t, "n0", secured(&tls.Config{Certificates: []tls.Certificate{cert}}), func(o *kvnode.Options) {
		o.IdleTimeout = 50 * time.Millisecond
	})
	c := connect(t, n)
	c.write([]byte{0x16, 3, 1})
	c.awaitClosed()

	n = startNode(t, "n1", secured(&tls.Config{Certificates: []tls.Certificate{cert}}))
	c = connect(t, n)
	c.write([]byte{0x16, 3, 1})
	require.NoError(t, n.Stop())
	c.awaitClosed()
}

func TestANodeWithTLSNeedsACertificate(t *testing.T) {
	_, err := kvnode.Start(kvnode.Options{Name: "n0", TLS: &tls.Config{}})
	require.ErrorContains(t, err, "TLS has no certificate")
}

// Connections end under TLS as they do without.
func TestTLSConnectionsCloseLikePlainConnections(t *testing.T) {
	cert, pool := certificate(t)
	for how, want := range map[fault.How]error{fault.FIN: io.EOF, fault.Half: io.EOF, fault.RST: syscall.ECONNRESET} {
		script := fault.NewScript(1)
		n := startNode(t, "n0", scripted(script), secured(&tls.Config{Certificates: []tls.Certificate{cert}}))
		config := &tls.Config{RootCAs: pool, ServerName: "127.0.0.1"}
		admin, c := loginTLS(t, n, config), loginTLS(t, n, config)
		admin.setVBucket(7, mcbp.VBucketActive)
		addRule(t, script, fault.Rule{Match: received(aSet), Do: fault.Close{How: how}, Times: 1})
		c.write(setPacket(7, "k", "v").Frame())
		_, err := c.tryRead()
		require.ErrorIs(t, err, want, how)
		if how == fault.Half {
			c.write(setPacket(7, "l", "v").Frame())
			eventually(t, "its own half goes on", func() bool { return admin.get(7, "l").Status() == mcbp.StatusSuccess })
		}
	}
}
