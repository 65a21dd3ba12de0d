package hosts

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

const lockedOut = "new clients can't connect"

// loadPair reads a certificate and its key from the operator's folder.
func (c *busyCluster) loadPair(name string) tls.Certificate {
	path := filepath.Join(c.dir, "cluster", name)
	pair, err := tls.LoadX509KeyPair(path+".pem", path+".key")
	require.NoError(c.t, err)
	return pair
}

// expireEngine gives a host's engine a certificate that has expired.
func (c *busyCluster) expireEngine(h *host) {
	ca, own := c.loadPair("_private/ca"), c.loadPair(h.node()+"/engine").Leaf
	own.NotAfter = time.Now().Add(-time.Second)
	signed, err := x509.CreateCertificate(rand.Reader, own, ca.Leaf, own.PublicKey, ca.PrivateKey)
	require.NoError(c.t, err)
	text := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}))
	h.run("printf %s '" + text + "' > /etc/shearpin/engine.pem; systemctl reload shearpin-agent")
}

// awaitLockOut waits until the status says of every node that new clients can't connect to it.
func (c *busyCluster) awaitLockOut() {
	c.eventually(func(t *assert.CollectT) {
		output, _ := c.try("shearpin status --json") // its exit status is not the point
		for _, h := range c.hosts {
			assert.Contains(t, output, h.node()+": "+lockedOut)
		}
	})
	c.stops("shearpin wait --healthy --timeout 2s", lockedOut)
}

func TestCertificatesThatExpiredOnAllEnginesAreRenewed(t *testing.T) {
	c := newIdle(t, 1)
	for _, h := range c.hosts {
		c.expireEngine(h)
	}
	c.awaitLockOut()
	c.awaitStatus("shearpin machines renew")

	engines := c.starts("shearpin-engine")
	c.stops("shearpin machines restart --yes", "shearpin machines renew")
	c.stops("shearpin machines upgrade --yes "+lab+"/shearpin.deb", "shearpin machines renew")
	c.run("shearpin machines renew --yes; shearpin wait --settled")
	assert.Equal(t, engines, c.starts("shearpin-engine"))
	c.write(c.connect())
}

func TestMachinesTakeTheirTurnsWhileNoEngineHasConnectionsForClients(t *testing.T) {
	needs.That(t, *engine != "", "-engine")
	c := newIdle(t, 1)
	for _, h := range c.hosts {
		h.configure(`{"max_connections": 5000, "system_connections": 5000}`)
	}
	c.awaitLockOut()

	agents := c.starts("shearpin-agent")
	c.run("shearpin machines upgrade --yes " + lab + "/shearpin.deb")
	assert.NotSubset(t, agents, c.starts("shearpin-agent"))

	c.awaitLockOut()
	c.hosts[1].patch(patchingLine)
	c.hosts[1].awaitLogin()
	assert.Contains(t, c.hosts[1].lastStop(), handedOver)

	// Here the restart is the cure, so the problem ends on one node after the other.
	c.awaitLockOut()
	const cure = "echo {} > /etc/shearpin/settings.json; systemctl reload shearpin-agent"
	c.run("shearpin machines restart --yes --run '" + cure + "'; shearpin wait --settled")
	c.requireNoLoss()
	c.write(c.connect())
}
