package hosts

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// The runbooks that replace the CAs and secrets.
const (
	trustBoth = "Trust both CAs"
	switchCAs = "Switch to the new CAs"
	dropOld   = "Drop the old CAs"
	leaked    = "The private folder has leaked"
)

// keepOld copies the folder to old, for the tests of what its keys and secrets can still do.
func (c *busyCluster) keepOld() { c.run("rm -rf old; cp -a cluster old") }

// updateClients connects the application again, with the CAs that the folder has now.
func (c *busyCluster) updateClients() {
	inner := c.t
	c.t = c.test // it outlasts this step
	cluster := c.cluster()
	c.t = inner
	c.mu.Lock()
	c.documents = cluster.Bucket("orders").DefaultCollection()
	c.mu.Unlock()
}

// present connects to a port with a certificate and key from the operator's machine, whatever the
// server's own certificate is.
func (c *busyCluster) present(pair, address string) *tls.Conn {
	own, err := tls.LoadX509KeyPair(filepath.Join(c.dir, pair+".pem"), filepath.Join(c.dir, pair+".key"))
	require.NoError(c.t, err)
	conn, err := (&tls.Dialer{Config: &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{"h2", "http/1.1"},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &own, nil },
	}}).DialContext(c.t.Context(), "tcp", address)
	require.NoError(c.t, err)
	c.test.Cleanup(func() { _ = conn.Close() })
	secure, _ := conn.(*tls.Conn)
	return secure
}

// accepts reports whether an agent or a member of etcd accepts a certificate. With TLS 1.3, that
// only shows in its first answer.
func (c *busyCluster) accepts(pair, address string) bool {
	conn := c.present(pair, address)
	defer conn.Close()
	require.NoError(c.t, conn.SetDeadline(time.Now().Add(time.Minute)))
	_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00") // if this fails, so does reading
	_, err := conn.Read(make([]byte, 1))
	require.NotErrorIs(c.t, err, os.ErrDeadlineExceeded)
	return err == nil
}

// requireOnlyNewCAs requires that no key of the folder old opens a port, and that no port presents
// a certificate from its CA.
func (c *busyCluster) requireOnlyNewCAs(hosts ...*host) {
	c.t.Helper()
	assert.Equal(c.t, 1, strings.Count(c.read("cluster/_access/ca.pem"), "BEGIN"))
	assert.NotContains(c.t, c.read("old/n0/ca.pem"), c.read("cluster/_access/ca.pem"))
	assert.Equal(c.t, c.read("cluster/_access/ca.pem"), c.read("cluster/_prometheus/ca.pem"))
	assert.Empty(c.t, c.run(`for key in $(find cluster -name '*.key'); do ! grep -r -l -F "$(sed -n 3p $key)" old; done`), "keys were kept")
	for _, h := range hosts {
		ports, clients := []string{"11207"}, map[string]string{"11220": "manager"}
		if files := h.run("ls /etc/shearpin"); strings.Contains(files, "etcd.yaml") {
			ports, clients["2379"] = append(ports, "8092"), "etcd"
		}
		for port, pair := range clients {
			assert.False(c.t, c.accepts("old/n0/"+pair, net.JoinHostPort(h.address(), port)), "%s:%s", h.address(), port)
			assert.True(c.t, c.accepts("cluster/n0/"+pair, net.JoinHostPort(h.address(), port)), "%s:%s", h.address(), port)
		}
		for _, port := range ports {
			presented := c.present("cluster/n0/manager", net.JoinHostPort(h.address(), port)).ConnectionState().PeerCertificates[0]
			_, err := presented.Verify(x509.VerifyOptions{Roots: c.trustedCAs(), DNSName: h.address()})
			assert.NoError(c.t, err, "%s:%s", h.address(), port)
		}
	}
}

// worksAfresh requires that commands work on every machine, and that new connections do: those of
// an SDK, and those of a restarted agent.
func (c *busyCluster) worksAfresh(restarted *host) {
	restarted.run("systemctl restart shearpin-agent")
	for _, h := range c.hosts[:3] {
		h.shearpin("wait --healthy")
	}
	c.awaitWrite()
	cluster := c.cluster()
	require.NoError(c.t, cluster.Bucket("orders").WaitUntilReady(time.Minute, &gocb.WaitUntilReadyOptions{
		ServiceTypes: []gocb.ServiceType{gocb.ServiceTypeKeyValue},
	}))
	require.NoError(c.t, cluster.Close(nil))
}

// interruptRunbook runs the script of a runbook as [deployment.interrupt] does.
func (c *busyCluster) interruptRunbook(title string, stopped func()) {
	c.then(title, func() { c.interrupt(scriptOf(c.t, title), stopped) })
}

// replaceCAs follows the runbooks.
func (c *busyCluster) replaceCAs() {
	c.keepOld()
	c.runbook(trustBoth, "", noTrouble)
	c.updateClients()
	c.runbook(switchCAs, "", noTrouble)
	c.runbook(dropOld, "", noTrouble)
	c.updateClients()
	c.then("only the new CAs count", func() { c.requireOnlyNewCAs(c.hosts...) })
}

// requireOnlyNewSecrets requires that the password and the tokens of the folder work, and that
// those of the folder old don't.
func (c *busyCluster) requireOnlyNewSecrets(user string) {
	client := &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.trustedCAs()}, DisableKeepAlives: true}, Timeout: timeout,
	}
	for folder, valid := range map[string]bool{"old": false, "cluster": true} {
		secret := func(name string) string { return strings.TrimSpace(c.read(folder + "/_private/" + name)) }
		for _, h := range c.hosts {
			at := kv.Endpoint{
				Addr: h.address() + ":11207", Credentials: kv.Credentials{User: user, Password: secret("password")},
				TLS: &tls.Config{RootCAs: c.trustedCAs()},
			}
			if engine, err := kv.Connect(c.t.Context(), at, ""); valid {
				require.NoError(c.t, err)
				require.NoError(c.t, engine.Close())
			} else {
				require.ErrorIs(c.t, err, mcbp.StatusAuthError)
			}
			tokens := [][2]string{{"8092", "admin.token"}, {"8092", "read.token"}, {"8093", "read.token"}}
			if user == "@shearpin" { // that release had no token for Prometheus
				tokens = tokens[:1]
			}
			for _, token := range tokens {
				request, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet,
					"https://"+net.JoinHostPort(h.address(), token[0])+"/metrics", http.NoBody)
				require.NoError(c.t, err)
				request.Header.Set("Authorization", "Bearer "+secret(token[1]))
				response, err := client.Do(request)
				require.NoError(c.t, err)
				require.NoError(c.t, response.Body.Close())
				assert.Equal(c.t, valid, response.StatusCode == http.StatusOK,
					"%s of %s at %s: %s", token, folder, h.address(), response.Status)
			}
		}
	}
}

func TestCAsAndSecretsAreReplacedWithInterruptionsAtEveryStep(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.keepOld()
	stops := 0
	stopped := func() {
		stops++
		c.worksAfresh(c.hosts[stops%3])
	}
	for _, title := range []string{trustBoth, switchCAs, dropOld} {
		c.interruptRunbook(title, stopped)
		c.updateClients()
	}
	c.requireOnlyNewCAs(c.hosts...)
	c.interruptRunbook(leaked, c.works)
	c.requireOnlyNewSecrets("@ns_server")
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.3")
}

// refuses requires that a runbook's script refuses to run, and changes no machine that is up.
func (c *busyCluster) refuses(title, reason string) {
	c.t.Helper()
	files := func() (all string) {
		for _, h := range c.hosts {
			if h.running != nil {
				all += h.run("cd /etc/shearpin; ls | xargs -r sha256sum")
			}
		}
		return all
	}
	before := files()
	output, err := c.try(runbooks(c.t)[title])
	require.Error(c.t, err, output)
	assert.Contains(c.t, output, reason)
	assert.Equal(c.t, before, files())
}

func TestTheOldCAsStayWhileAMachineIsDownOrLacksTheNewOnes(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.keepOld()
	last := c.spare()
	c.run("shearpin init --host n3=10.0.0.4 > add.sh; sh add.sh")
	c.refuses(switchCAs, "begin with machines replace-ca trust")

	c.then("a machine misses the first step", func() {
		last.cut()
		assert.Contains(c.t, c.run(runbooks(c.t)[trustBoth]), "10.0.0.4 is down, and was skipped")
		c.updateClients()
		c.refuses(dropOld, "switch comes first")
		c.refuses(switchCAs, "10.0.0.4 is down, and can't be skipped")
		last.boot()
		last.awaitLogin()
		c.refuses(switchCAs, "it lacks the new CA")
		c.follow(trustBoth, "")
		c.refuses(dropOld, "switch comes first") // the switch that was refused has left the folder as it was
		c.updateClients()                        // the SDK's next write would fail on its connection from before the power cut
	})
	c.then("a machine misses the second step", func() {
		last.cut()
		c.run(strings.Replace(runbooks(c.t)[switchCAs], "--yes", "--yes --without n3", 1))
		c.refuses(dropOld, "10.0.0.4 is down, and can't be skipped")
		last.boot()
		last.awaitLogin()
		c.refuses(dropOld, "it lacks the new agent.key")
		c.follow(switchCAs, "")
		c.updateClients()
	})
	c.then("a member of etcd is stopped", func() {
		c.hosts[2].run("systemctl stop shearpin-etcd")
		c.refuses(dropOld, "Not all members of etcd work")
		c.hosts[2].run("systemctl start shearpin-etcd")
	})
	const started = "systemctl show --value -p InvocationID shearpin-agent"
	before := last.run(started)
	c.runbook(dropOld, "", noTrouble)
	c.requireOnlyNewCAs(c.hosts...)
	assert.Contains(t, c.run(runbooks(t)[dropOld]), "already been replaced")
	assert.NotEqual(t, before, last.run(started), "the agent has kept its connections")
}

func TestTheFolderAndAManagersMachineAreLostTogether(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.keepOld()
	without := strings.NewReplacer("--yes", "--yes --without n2")
	c.spare()
	c.hosts[2].cut()
	c.run("rm -r cluster")
	_, err := c.try(runbooks(t)["The private folder is lost"])
	require.Error(t, err, "the last machine is down")
	c.refuses(trustBoth, "10.0.0.3 is down, and can't be skipped")
	c.run(without.Replace(runbooks(t)[trustBoth]))
	c.updateClients()
	c.run(without.Replace(runbooks(t)[switchCAs]))
	c.runbook("Replace a manager's machine", "node=n2 new=n2=10.0.0.4", noTrouble)
	c.runbook(dropOld, "", noTrouble)
	c.requireOnlyNewCAs(c.hosts[0], c.hosts[1], c.hosts[3])
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.4")
}

func TestALeakedFolderBecomesUseless(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.replaceCAs()
	c.runbook(leaked, "", noTrouble)
	c.requireOnlyNewSecrets("@ns_server")
	c.then("all hosts reboot", c.reboot)
}

func TestTheOnlyManagerGetsANewCAWhileAMachineJoins(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3 --managers 1")
	c.keepOld()
	c.spare()
	c.runbook(trustBoth, "", noTrouble)
	c.then("a machine joins", func() { c.run("shearpin init --host n3=10.0.0.4 > add.sh; sh add.sh") })
	c.updateClients()
	c.runbook(switchCAs, "", noTrouble)
	c.runbook(dropOld, "", noTrouble)
	c.requireOnlyNewCAs(c.hosts...)
}

// expire lets the CAs and all certificates expire.
func (c *busyCluster) expire() {
	end := time.Now().Add(20 * time.Second)
	for _, name := range []string{"cluster/_private/ca", "cluster/_private/etcd/ca"} {
		path := filepath.Join(c.dir, name)
		ca, err := tls.LoadX509KeyPair(path+".pem", path+".key")
		require.NoError(c.t, err)
		ca.Leaf.NotAfter = end
		signed, err := x509.CreateCertificate(rand.Reader, ca.Leaf, ca.Leaf, ca.Leaf.PublicKey, ca.PrivateKey)
		require.NoError(c.t, err)
		require.NoError(c.t, os.WriteFile(path+".pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o600))
	}
	assert.Contains(c.t, c.run("shearpin machines renew --script > renew.sh; sh renew.sh"), "Replace the CAs")
	c.eventually(func(t *assert.CollectT) { assert.True(t, time.Now().After(end)) })
}

func TestCAsThatHaveExpiredAreReplaced(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.expire()
	c.keepOld()
	for _, h := range c.hosts {
		h.run("systemctl restart shearpin")
	}
	output, err := c.hosts[0].try("cd /etc/shearpin; shearpin etcd --timeout 5s")
	require.Error(t, err)
	require.Contains(t, output, "expired")
	c.follow(trustBoth, "")
	c.updateClients()
	c.runbook(switchCAs, "", noTrouble)
	c.runbook(dropOld, "", noTrouble)
	c.requireOnlyNewCAs(c.hosts...)
}

func TestEtcdAcceptsAPeerThatSendsFromAnotherAddress(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	h := c.hosts[2]
	h.setUp(`ip -n "h$N" addr add 10.0.0.33/32 dev eth0; ip -n "h$N" route replace 10.0.0.0/24 dev eth0 src 10.0.0.33`)
	h.run("systemctl restart shearpin-etcd")
	c.eventually(func(t *assert.CollectT) {
		assert.Regexp(t, `rejected connection.*10\.0\.0\.33`, c.hosts[0].run("journalctl -u shearpin-etcd -n 50"))
	})
	c.run(agreeing(block(t, "engines.md", "--addresses")))
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.3")
}
