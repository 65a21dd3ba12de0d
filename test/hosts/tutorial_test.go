package hosts

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/require"
)

// initCommands is tutorialInit with one replica, with which faults are harder.
func initCommands(t *testing.T) string {
	return strings.Replace(tutorialInit(t), " > start.sh", oneReplica+" > start.sh", 1)
}

const oneReplica = " --replicas 1"

// oneHostInit is tutorialInit for the first host alone.
func oneHostInit(t *testing.T) string {
	return strings.Replace(tutorialInit(t), " --host n1=10.0.0.2 --host n2=10.0.0.3", "", 1)
}

// tutorialInit returns the tutorial's commands that make the cluster.
func tutorialInit(t *testing.T) string {
	commands := block(t, "tutorial.md", "shearpin init --host")
	if *engine == "" {
		commands = strings.Replace(commands, "shearpin init", "shearpin init --daemon embedded", 1)
	}
	return commands
}

// tutorial is the cluster that the tutorial builds.
type tutorial struct {
	*deployment
	// seeds is the connection string for SDKs, and password that of the user shop.
	seeds, password string
	// written is the number of documents whose durable write was acknowledged.
	written int
}

// followTutorial types the tutorial's commands on three new hosts, with one replica.
func followTutorial(t *testing.T) *tutorial { return newDeployment(t, 3).followTutorial() }

func (d *deployment) followTutorial() *tutorial { return d.install(initCommands(d.t)) }

// install follows the tutorial with the given commands for init.
func (d *deployment) install(commands string) *tutorial {
	for _, h := range d.hosts {
		h.install()
	}
	d.run(d.adapt(commands))
	return addUser(d, strings.NewReplacer())
}

// addUser types the rest of the tutorial, with other addresses if the cluster has them.
func addUser(d *deployment, addresses *strings.Replacer) *tutorial {
	output := d.run(addresses.Replace(d.adapt(block(d.t, "tutorial.md", "shearpin users add"))))
	password := regexp.MustCompile(`\b[A-Z2-7]{26}\b`).FindString(output)
	require.NotEmpty(d.t, password, output)
	page, err := os.ReadFile("../../docs/tutorial.md")
	require.NoError(d.t, err)
	return &tutorial{
		deployment: d, password: password, seeds: addresses.Replace(string(regexp.MustCompile("couchbases://[^`]+").Find(page))),
	}
}

func (c *tutorial) read(name string) string {
	text, err := os.ReadFile(filepath.Join(c.dir, name))
	require.NoError(c.t, err)
	return string(text)
}

func (c *tutorial) trustedCAs() *x509.CertPool {
	pool := x509.NewCertPool()
	// The folder of an earlier release has no _access.
	require.True(c.t, pool.AppendCertsFromPEM([]byte(c.run("cat cluster/_access/ca.pem || cat cluster/n0/ca.pem"))))
	return pool
}

func (c *tutorial) connect() *gocb.Collection {
	return c.cluster().Bucket("orders").DefaultCollection()
}

// cluster starts an application with an unmodified SDK. It ends with the current test.
func (c *tutorial) cluster() *gocb.Cluster {
	cluster, err := gocb.Connect(c.seeds, gocb.ClusterOptions{
		Username: "shop", Password: c.password, SecurityConfig: gocb.SecurityConfig{TLSRootCAs: c.trustedCAs()},
		TimeoutsConfig: gocb.TimeoutsConfig{KVTimeout: time.Minute, KVDurableTimeout: time.Minute},
		// After durable writes have timed out, it would refuse all requests to nodes that work.
		CircuitBreakerConfig: gocb.CircuitBreakerConfig{Disabled: true},
	})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = cluster.Close(nil) })
	return cluster
}

// write makes durable writes that must survive even if all hosts lose power, and then reads all
// that were ever made.
func (c *tutorial) write(documents *gocb.Collection) {
	c.t.Helper()
	for range 30 {
		_, err := documents.Upsert(fmt.Sprint("order", c.written), c.written, &gocb.UpsertOptions{
			DurabilityLevel: gocb.DurabilityLevelPersistToMajority,
		})
		require.NoError(c.t, err)
		c.written++
	}
	for i := range c.written {
		found, err := documents.Get(fmt.Sprint("order", i), nil)
		require.NoError(c.t, err)
		var value int
		require.NoError(c.t, found.Content(&value))
		require.Equal(c.t, i, value)
	}
}

func TestTheTutorial(t *testing.T) {
	c := newCloud(t, 3).install(tutorialInit(t))
	c.write(c.connect())
	require.Contains(t, c.run("shearpin buckets --json"), `"replicas":2,`)
	output, err := c.try("ssh root@10.0.0.1 true")
	require.Error(t, err)
	require.Contains(t, output, "Permission denied")
	require.Contains(t, c.run("ssh admin@10.0.0.1 true"), "Welcome")
}
