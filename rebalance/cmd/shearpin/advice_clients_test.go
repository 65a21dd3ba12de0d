package main

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/certtest"
)

// awaitProblem waits until the status has a text, and requires that the cluster then isn't healthy.
// These problems take up to two minutes to show.
func (c *faultyCluster) awaitProblem(text string) (printed string) {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		printed, _ = c.run("shearpin status")
		return strings.Contains(printed, text)
	}, 2*time.Minute+within, time.Second, text)
	waited, err := c.run("shearpin wait --healthy --timeout 1s")
	require.Error(c.t, err)
	require.Contains(c.t, waited, text)
	return printed
}

func TestTheStatusSaysWhyNewClientsCannotWork(t *testing.T) {
	long.Only(t)
	t.Parallel()
	t.Run("no connections", func(t *testing.T) {
		t.Parallel()
		c := newFaultyCluster(t, 2, 2, 1)
		c.stop()
		isCheck := func(f mcbp.Frame) bool { return string(f.Key()) == "shearpin-client-check" }
		closing, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n1", Where: isCheck}, Do: fault.Close{}})
		require.NoError(t, err)
		c.start()
		c.reads(c.awaitProblem("n1: new clients can't connect"), advice.NoClientConnections([]string{"n1"}))
		closing.Remove()
		c.healthy()
	})
	t.Run("an expired certificate", func(t *testing.T) { // test/hosts follows the advice for the machines of init
		t.Parallel()
		c := &faultyCluster{t: t, dir: shortDir(t), faults: fault.NewScript(1)}
		c.rest = quiet + "tls: {ca: ca.pem}\nbuckets: [{name: orders, vbuckets: 8}]\n"
		const issue = "shearpin certificates . --engine all=127.0.0.1"
		c.require(issue)
		c.tls = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(filepath.Join(c.dir, "engine-all.pem"), filepath.Join(c.dir, "engine-all.key"))
			return &pair, err
		}}
		c.nodes = []*kvnode.Node{c.startNode(0, ""), c.startNode(1, "")}
		c.configure(2)
		c.start()
		c.healthy()
		expired := transport.Pairs{Servers: map[string][]string{"engine-all": {"127.0.0.1"}}, Valid: -time.Minute, Renew: true}
		_, err := transport.Issue(c.dir, expired)
		require.NoError(t, err)
		c.reads(c.awaitProblem("new clients can't connect"), advice.BadCertificates())
		c.require(issue + " --renew")
		c.healthy()
	})
	t.Run("no management port", func(t *testing.T) {
		t.Parallel()
		c := newFaultyCluster(t, 2, 2, 1)
		c.stop()
		closing, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer closing.Close()
		go func() {
			for conn, err := closing.Accept(); err == nil; conn, err = closing.Accept() {
				conn.Close()
			}
		}()
		c.rest += "management: {listen: '127.0.0.1:0', advertise: '" + closing.Addr().String() + "'}\n"
		c.configure(2)
		c.start()
		c.reads(c.awaitProblem("can't connect to the management port"), advice.NoManagementPort())
	})
	t.Run("disabled traffic", func(t *testing.T) {
		t.Parallel()
		c := newFaultyCluster(t, 2, 2, 1)
		require.NoError(t, c.connect(1).DisableTraffic(t.Context()))
		c.follow(c.awaitProblem("traffic is disabled"), advice.TrafficDisabled())
		c.healthy()
		c.load()
	})
}

func TestTheStatusSaysHowToSaveWhatAnEngineDoesNotPersist(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for replicas, cure := range []advice.Advice{advice.NotPersistingOnlyCopies("n2"), advice.NotPersisting("n2")} {
		t.Run(cure.Command, func(t *testing.T) {
			t.Parallel()
			c := newFaultyCluster(t, 3, 3, replicas)
			_, err := c.faults.Add(fault.Rule{Match: fault.Match{Node: "n2"}, Do: fault.SlowDisk{}})
			require.NoError(t, err)
			c.load()
			c.follow(c.awaitProblem("written none of its latest changes"), cure)
			if replicas > 0 {
				text := c.awaitOutput("shearpin status", "failed over")
				c.reads(text, advice.NotPersistingHandedOver("n2"))
				assert.NotContains(t, text, cure.Command)
				assert.NotContains(t, text, advice.BadDisk("n2").Text)
			}
			c.nodes[2].Kill()
			c.requireDocuments()
		})
	}
}

func TestTheStatusWarnsOnceOfACertificateThatAgentsDependOn(t *testing.T) {
	long.Only(t)
	t.Parallel()
	c, root := newFaultyCluster(t, 2, 2, 1), certtest.Root(t, "root", 10_000*time.Hour)
	issue := func(left time.Duration) {
		issuer := root.Issuer("issuer", left)
		own := issuer.Leaf("agent", 10_000*time.Hour)
		require.NoError(t, os.WriteFile(filepath.Join(c.dir, "own.pem"), append(certtest.PEM(own, issuer), own.KeyPEM()...), 0o600))
	}
	issue(24 * time.Hour)
	c.startAgents("monitoring: {listen: '127.0.0.1:0', tls: {certificate: own.pem, key: own.pem}}")
	text := c.awaitOutput("shearpin status", `n0: its agent's monitoring.tls.certificate depends on the CA "issuer"`, "the same for n1")
	assert.Equal(t, 1, strings.Count(text, "expires"), text)
	c.healthy()
	issue(10_000 * time.Hour)
	require.Eventually(t, func() bool {
		text, err := c.run("shearpin status")
		return err == nil && !strings.Contains(text, "expires")
	}, within, slow)
}
