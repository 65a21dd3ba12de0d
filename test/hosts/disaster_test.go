package hosts

import (
	"errors"
	"fmt"
	"hash/crc32"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// forecast has the vbuckets that machines recover names beforehand.
type forecast struct {
	vbuckets         int
	emptied, mayLack map[int]bool
	// ranges is the list of the emptied ones, as printed.
	ranges string
}

// askToRecover doesn't confirm, and requires that nothing changes.
func (c *busyCluster) askToRecover(args string) (f forecast, output string) {
	output = c.run("cp -r cluster before; ! shearpin machines recover " + args + "; diff -r before cluster; rm -r before")
	require.Contains(c.t, output, "nothing has changed")
	c.t.Log(output)
	f.emptied, f.mayLack = map[int]bool{}, map[int]bool{}
	for _, line := range regexp.MustCompile(`orders: \d+ of (\d+) vbuckets .*(EMPTY|may lack changes): (\S+)`).
		FindAllStringSubmatch(output, -1) {
		f.vbuckets, _ = strconv.Atoi(line[1])
		named := f.mayLack
		if line[2] == "EMPTY" {
			named, f.ranges = f.emptied, line[3]
		}
		for part := range strings.SplitSeq(line[3], ",") {
			var first, last int
			_, err := fmt.Sscanf(part+"-"+part, "%d-%d", &first, &last)
			require.NoError(c.t, err)
			for vb := first; vb <= last; vb++ {
				named[vb] = true
			}
		}
	}
	require.NotEmpty(c.t, f.mayLack, output)
	return f, output
}

// missing returns the writes that are gone, and requires that the forecast has named their
// vbuckets.
func (c *busyCluster) missing(f forecast, writes []int) (gone []int) {
	for _, n := range writes {
		key := fmt.Sprint("load", n)
		if _, err := c.documents.Get(key, nil); !errors.Is(err, gocb.ErrDocumentNotFound) {
			require.NoError(c.t, err)
			continue
		}
		vb := int(crc32.ChecksumIEEE([]byte(key))>>16&0x7fff) % f.vbuckets
		require.True(c.t, f.emptied[vb] || f.mayLack[vb], "%s was lost in vb %d without a warning", key, vb)
		gone = append(gone, n)
	}
	return gone
}

// acceptLoss checks all writes so far against the forecast. Later checks only cover later writes.
func (c *busyCluster) acceptLoss(f forecast) {
	writes := c.writes()
	c.t.Logf("%d of %d durable writes are lost, all in vbuckets that were named", len(c.missing(f, writes)), len(writes))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acknowledged = c.acknowledged[len(writes):]
}

func (c *busyCluster) awaitWrites(count int) []int {
	c.eventually(func(t *assert.CollectT) { assert.GreaterOrEqual(t, len(c.writes()), count) })
	return c.writes()
}

func TestTwoMachinesAreLostAndComeBack(t *testing.T) {
	const args = "n1,n2 n3=10.0.0.4 n4=10.0.0.5"
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	survivor, lost := c.hosts[0], c.hosts[1:3]
	application := c.changeCollections()
	saved := c.awaitWrites(100)
	survivor.run("systemctl start shearpin-backup.service")
	assert.Contains(t, c.run("! shearpin machines recover --yes n1,n2"), "n1 is not lost")
	lost[0].cut()
	lost[1].cut()
	c.spare()
	c.spare()
	c.awaitStatus("shearpin machines recover NAME,NAME")
	f, output := c.askToRecover(args)
	assert.Contains(t, output, "taken from the surviving member of etcd")

	c.then("the recovery", func() {
		c.run("cp -a cluster stale")
		c.interruptAt("shearpin machines recover --yes "+args, "Lock the machines")
		c.run("diff -r stale cluster")
		c.follow("Two machines are lost", "")
		c.stops("shearpin machines renew --yes --folder stale", "the folder is out of date")
		c.stops("shearpin machines update --folder stale", "secrets have changed")
		survivor.run("systemctl is-active shearpin-backup.timer") // one of the lost machines may have had it
		c.t.Log(c.run("shearpin status"))
		c.awaitStatus("shearpin backup restore FOLDER orders --vbuckets " + f.ranges + " ")
		require.NotEmpty(c.t, c.missing(f, saved))
		c.followOn(func(commands string) string { return application.recordRestored(survivor.run(commands)) },
			"Restore the emptied vbuckets", "cd /etc/shearpin; vbuckets="+f.ranges)
		require.Empty(c.t, c.missing(f, saved))
		c.acceptLoss(f)
	})
	for _, h := range lost {
		c.then(h.node()+" starts again", func() {
			h.boot()
			h.awaitLogin()
			c.awaitStatus(h.node() + " was declared lost, but its address")
			assert.Contains(c.t,
				h.run("cd /etc/shearpin; ! shearpin get orders order0 --config cluster.yaml --node 10.0.0.1:11207"), "auth")
		})
	}
	c.then("the two form the old cluster", func() {
		assert.Regexp(c.t, `10.0.0.1:2380 +down\n.*10.0.0.2:2380 +up\n`, lost[0].shearpin("etcd --timeout 5m"))
		c.eventually(func(t *assert.CollectT) {
			const journal = "journalctl -u shearpin"
			assert.Contains(t, lost[0].run(journal)+lost[1].run(journal), "which has replaced this one")
		})
		assert.NotContains(c.t, lost[0].run("journalctl -u shearpin")+lost[1].run("journalctl -u shearpin"), "buckets adopt")
	})
	c.then("a repeat stops them", func() {
		assert.Contains(c.t, c.run("shearpin machines recover --yes "+args), "10.0.0.3 is retired")
		assert.NotContains(c.t, c.run("shearpin status"), "declared lost")
	})
	c.requireThreeManagers("10.0.0.1", "10.0.0.4", "10.0.0.5")
	application.requireChanges(survivor, c.hosts[3], c.hosts[4])
}

// The survivor loses power too, and the other two are reinstalled under their old names.
func TestARecoveryWithTwoReplicasIsInterruptedAtEveryStep(t *testing.T) {
	const args = "n0,n1 n0=10.0.0.1 n1=10.0.0.2"
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.run("shearpin buckets edit orders --replicas 2; shearpin rebalance")
	c.awaitWrites(100)
	for _, h := range c.hosts {
		h.cut()
	}
	c.hosts[2].boot()
	c.hosts[0].reinstall()
	c.hosts[1].reinstall()
	c.hosts[2].awaitLogin()
	f, _ := c.askToRecover(args)
	assert.Empty(t, f.emptied)
	c.then("the recovery", func() {
		c.run("cp -r cluster before; ! shearpin machines recover --script " + args + " < /dev/null; diff -r before cluster; rm -r before")
		c.run("echo yes | shearpin machines recover --script " + args) // the steps of the forecast would be mistaken for the last ones
		c.killAtEveryStep("shearpin machines recover --yes " + args)
		c.acceptLoss(f)
	})
	assert.NotRegexp(t, "declared lost|lost all documents", c.run("shearpin status"))
	assert.Regexp(t, "n0 is not lost.* has already finished", c.run("! shearpin machines recover --yes "+args))
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.3")
}

func TestASurvivorWithoutEtcdRecoversAloneAndGrowsLater(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	application := c.changeCollections()
	c.awaitWrites(100)
	c.hosts[0].run("systemctl start shearpin-backup.service")
	application.awaitChanges(10)
	c.hosts[0].run("systemctl stop shearpin-etcd; rm -r /var/lib/shearpin-etcd/member")
	c.hosts[1].cut()
	c.hosts[2].cut()
	f, output := c.askToRecover("n1,n2")
	assert.Contains(t, output, "taken from /var/lib/shearpin-cluster-backup")
	c.run("echo yes | shearpin machines recover --script n1,n2")
	c.killAtEveryStep("shearpin machines recover --yes n1,n2")
	c.acceptLoss(f)
	c.then("two machines are added", func() {
		c.hosts[1].reinstall()
		c.hosts[2].reinstall()
		c.run("shearpin machines add --yes n1=10.0.0.2 n2=10.0.0.3")
	})
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.3")
	application.requireChanges(c.hosts...)
}
