package hosts

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestADowngradeThatSkipsAReleaseIsRefused(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.run(`cp "$1/$2.deb" old.deb`, lab, firstRelease[t.Name()])
	c.then("it is refused, even if it is forced", func() {
		before := c.starts("shearpin")
		c.stops("shearpin machines upgrade old.deb --yes", skipsReleases)
		c.stops("shearpin machines upgrade old.deb --yes --force", skipsReleases)
		assert.Equal(c.t, before, c.starts("shearpin"))
	})
}

const skipsReleases = "Install the releases in between"
