package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// The store needs a feature that the older release lacks.
func TestADowngradeThatCannotReadTheStore(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.run(`cp "$1/shearpin.deb" shearpin_new.deb; cp "$1/$2.deb" old.deb`, lab, firstRelease[t.Name()])
	c.then("the configuration has keys that the older release lacks", func() {
		before := c.starts("shearpin")
		c.stops("shearpin machines upgrade old.deb --yes", `(?s)refuses /etc/shearpin/cluster.yaml.*unknown key`)
		assert.Equal(c.t, before, c.starts("shearpin"))
		for _, h := range c.hosts {
			h.run("sed -i '/^verify_interval:/d; s/, hand_over: true//' /etc/shearpin/cluster.yaml; systemctl restart shearpin")
		}
	})
	c.run("shearpin wait --managers; shearpin buckets create sessions --vbuckets 16 --max-ttl 1h")
	c.then("it is refused", func() {
		before := c.starts("shearpin")
		c.stops("shearpin machines upgrade old.deb --yes", `(?s)has schema version.*can't read the cluster's store`)
		assert.Equal(c.t, before, c.starts("shearpin"))
	})
	c.step("it is forced", func(*deployment) {
		c.run("shearpin machines upgrade old.deb --yes --force")
		c.stops("shearpin wait --idle --timeout 5s", "timed out")
	})
	c.then("an upgrade needs no leader then", func() {
		assert.Contains(c.t, c.run("shearpin machines upgrade shearpin_new.deb --yes"), "The installed release can't read the store")
		c.requireUpgraded()
	})
}
