package hosts

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAfterAPlannedShutdownOneHostStaysOff(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3 --vbuckets 64")
	c.run("shearpin buckets edit orders --replicas 2; shearpin rebalance") // so that every chain has a copy on n2
	c.requireWrites()
	actives := regexp.MustCompile(`"n2":\{"active":(\d+)`).FindStringSubmatch(c.run("shearpin status --json"))
	require.NotNil(t, actives)
	c.follow("Shut down all machines", "")
	for _, h := range c.hosts {
		h.shutDown()
	}

	for _, h := range c.hosts[:2] {
		h.boot()
	}
	c.follow("Start all machines again", "")
	c.awaitStatus(fmt.Sprintf("clients cannot use %s vbuckets", actives[1]))
	newClient, attempts := c.connect(), 0
	c.eventually(func(t *assert.CollectT) {
		attempts++ // some keys belong to the vbuckets that wait
		_, err := newClient.Upsert(fmt.Sprint("while n2 is off ", attempts), attempts, &gocb.UpsertOptions{
			DurabilityLevel: gocb.DurabilityLevelPersistToMajority, Timeout: 2 * time.Second,
		})
		assert.NoError(t, err)
	})
	t.Log(c.try("shearpin status"))

	c.hosts[2].boot()
	c.requireNoLoss()
	c.requireWrites()
}
