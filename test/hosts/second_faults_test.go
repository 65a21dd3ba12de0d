package hosts

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// replications matches the packets of all replications into a host.
const replications = "iifname eth0 tcp sport 11206"

// Each step gets a new bucket with a durable write in every vbucket, and ends its faults.
func TestTwoFaultsAtOnce(t *testing.T) {
	p := newPartitioned(t)
	operator := p.hosts[0]
	type step struct {
		name, bucket string
		run          func()
	}
	steps := []step{
		{"a joining node is cut off and others restart", "--vbuckets 16 --replicas 1", p.joiningNodeIsLost},
		{"a spare and a node with data are cut off", "--vbuckets 16 --replicas 1", p.spareIsLost},
		{"a host stays off after a power failure", "--vbuckets 16 --replicas 1", p.powerFailure},
		{"an active is lost while replication into the third copy hangs", "--vbuckets 16 --replicas 2", p.thirdCopyHangs},
		{"replicas apply maxTTL by their own clocks", "--vbuckets 16 --replicas 2", p.expiriesDiffer},
		{"a node is failed over for its full disk", "--vbuckets 16 --replicas 1", p.fullDisk},
		{"one node is killed as another is cut off", "--vbuckets 2 --replicas 1", p.killedAndCutOff},
	}
	if *engine != "" { // the embedded node doesn't have the bug
		steps = slices.Insert(steps, 2, step{
			"engines block a vbucket during a rebuild", "--vbuckets 16 --replicas 1 --eviction full_eviction --copy files", p.blockedRebuild,
		})
	}
	for _, step := range steps {
		p.step(step.name, func(*deployment) {
			operator.shearpin("buckets create orders " + step.bucket)
			p.awaitHealthy()
			p.writeEverywhere("before0")
			step.run()
			operator.shearpin("wait --up --managers")
			operator.shearpin("auto-failover off")
			operator.shearpin("rebalance")
			p.awaitHealthy()
			for vb := range p.chains(operator) {
				p.requireKeys(uint16(vb), "before", 1)
			}
			operator.shearpin("buckets delete orders --yes")
		})
	}
}

// Only the target of the rebalance names the joining node, but it may have taken over vbuckets of
// the restarted ones.
func (p *partitionedCluster) joiningNodeIsLost() {
	operator, joining := p.hosts[0], p.hosts[4]
	operator.shearpin("rebalance --keep n0,n1,n2,n3")
	joining.drop(replications)
	operator.shearpin("rebalance --detach")
	p.eventually(func(c *assert.CollectT) { // until a move has begun
		client, err := kv.Connect(p.t.Context(), p.endpoint(joining), "orders")
		require.NoError(c, err)
		defer client.Close()
		copies, err := client.VBucketStates(p.t.Context())
		require.NoError(c, err)
		assert.NotEmpty(c, copies)
	})
	p.split(joining)
	p.awaitDown(operator, joining)
	require.NotContains(p.t, p.chains(operator).Nodes(), "n4")
	for _, h := range p.hosts[2:4] { // three of the four give up an active
		h.run("systemctl restart shearpin-engine")
	}
	p.awaitStatus("shearpin failover n4")
	p.eventually(func(c *assert.CollectT) {
		assert.Regexp(c, `(?m)^n2\b.*\bup\b.*\nn3\b.*\bup\b`, operator.shearpin("nodes"))
	})
	assert.Positive(p.t, p.unreadable())
	operator.shearpin("failover n4")
	p.awaitHealthy()
	assert.Zero(p.t, p.unreadable())
	p.healAndAddBack(joining)
}

func (p *partitionedCluster) spareIsLost() {
	operator, spare, lost := p.hosts[0], p.hosts[4], p.hosts[3]
	operator.shearpin("rebalance --keep n0,n1,n2,n3")
	operator.shearpin("auto-failover on --after 2s --add-back-after never")
	p.split(spare)
	p.awaitDown(operator, spare)
	p.split(lost)
	p.awaitStatus("all vbuckets have their replicas again")
	p.healAndAddBack(lost)
}

// The janitor can't trust a crashed active while its replica is away, so clients lose more than the
// actives of the missing host.
func (p *partitionedCluster) powerFailure() {
	for _, h := range p.hosts {
		h.cut()
	}
	for _, h := range p.hosts[:4] {
		h.boot()
	}
	p.awaitDown(p.hosts[0], p.hosts[4])
	p.eventually(func(c *assert.CollectT) {
		output, _ := p.try("shearpin status") // the cluster is not healthy
		if assert.Contains(c, output, "With n4 down") {
			unreadable := p.unreadable()
			assert.Less(c, unreadable, 16, "the others must serve what they can")
			assert.Contains(c, output, fmt.Sprintf("clients cannot use %d vbuckets", unreadable))
		}
	})
	p.follow("A power failure", "node=n4")
	p.hosts[4].boot()
	p.awaitStatus("shearpin add-back n4")
	p.hosts[0].shearpin("add-back n4")
}

func (p *partitionedCluster) thirdCopyHangs() {
	operator, lost := p.hosts[0], p.hosts[3]
	p.hosts[4].drop(replications)
	p.awaitStatus("not in sync")
	p.split(lost)
	p.awaitDown(operator, lost)
	operator.shearpin("failover n3")
	assert.Zero(p.t, p.unreadable())
	p.healAndAddBack(lost)
}

func (p *partitionedCluster) expiriesDiffer() {
	operator, clients := p.hosts[0], map[string]*kv.Client{}
	limited := `{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":3600}]}]}`
	for _, h := range p.hosts {
		clients[h.node()] = p.connect(h)
		require.NoError(p.t, clients[h.node()].SetManifest(p.t.Context(), kv.Manifest{UID: 1, Text: []byte(limited)}))
	}
	const writes = 400
	chains, ticker := p.chains(operator), time.NewTicker(10*time.Millisecond) // so that every engine's clock ticks meanwhile
	defer ticker.Stop()
	for i := range writes {
		<-ticker.C
		vb := i % len(chains)
		_, err := clients[chains[vb].Active()].Set(p.t.Context(), uint16(vb), fmt.Sprint("expiring", i), []byte("value"), 0, 0, 0)
		require.NoError(p.t, err)
	}
	report := operator.shearpin("verify orders --documents --json") // it fails if replicas differ
	assert.Regexp(p.t, fmt.Sprintf(`"documents_read": ?%d\b`, 2*(writes+len(chains))), report)
}

// Adding the node back before it has room would cancel the rebuild, and make durable writes hang.
func (p *partitionedCluster) fullDisk() {
	operator, full := p.hosts[0], p.hosts[3]
	full.shrinkDisk()
	operator.shearpin("auto-failover on --after 2s --disk-period 5s --add-back-after never")
	vb := slices.IndexFunc(p.chains(operator), func(c vbmap.Chain) bool { return c.Active() == full.node() })
	full.fill(filler)
	_, err := p.connect(full).Set(p.t.Context(), uint16(vb), "unsaved0", incompressible(1<<20), 0, 0, 0)
	require.NoError(p.t, err)
	p.eventually(func(c *assert.CollectT) { assert.NotContains(c, p.chains(operator).Nodes(), full.node()) })
	p.awaitWithoutReplica()
	assert.Regexp(p.t, `(?m)^n3\b.*\bfull\b`, operator.shearpin("nodes"))
	p.awaitStatus("Free up space on the disk of n3")
	output, _ := p.try("shearpin status") // its exit status is not the point
	assert.NotContains(p.t, output, "shearpin add-back")
	p.writeEverywhere("rebuilt")
	p.requireKeys(uint16(vb), "unsaved", 1)
	full.run("rm " + filler)
	p.healAndAddBack(full)
}

// The killed engine is noticed at once, and the other node only after limits.frozen. Either could
// be failed over alone.
func (p *partitionedCluster) killedAndCutOff() {
	operator := p.hosts[0]
	chains := p.chains(operator)
	require.False(p.t, slices.ContainsFunc(chains[0], chains[1].Contains), "%v", chains)
	killed, cutOff := p.hostOf(chains[0].Active()), p.hostOf(chains[1].Active())
	killed.run(`mkdir /run/systemd/system/shearpin-engine.service.d
		printf '[Service]\nRestart=no\n' > /run/systemd/system/shearpin-engine.service.d/restart.conf; systemctl daemon-reload`)
	operator.shearpin("auto-failover on --after 2s")
	cutOff.drop("tcp dport { 11206, 11207, 11220 }") // the host may have the leader, which has to stay
	killed.run("systemctl kill --signal KILL shearpin-engine")
	p.awaitStatus("was refused")
	assert.Equal(p.t, chains, p.chains(operator))
	operator.shearpin("auto-failover off")
	p.heal()
	killed.run("systemctl start shearpin-engine")
}

func (p *partitionedCluster) healAndAddBack(h *host) {
	p.heal()
	p.awaitStatus("shearpin add-back " + h.node())
	p.hosts[0].shearpin("add-back " + h.node())
}

func (p *partitionedCluster) writeEverywhere(key string) {
	for vb, chain := range p.chains(p.hosts[0]) {
		require.NoError(p.t, p.setDurably(p.connect(p.hostOf(chain.Active())), uint16(vb), key, timeout))
	}
}

// awaitWithoutReplica waits until exactly these vbuckets have a single copy.
func (p *partitionedCluster) awaitWithoutReplica(want ...int) {
	p.eventually(func(c *assert.CollectT) {
		var single []int
		for vb, chain := range p.chains(p.hosts[0]) {
			if len(chain.Members()) == 1 {
				single = append(single, vb)
			}
		}
		assert.Equal(c, want, single)
	})
}

// unreadable counts the vbuckets whose actives don't answer a read.
func (p *partitionedCluster) unreadable() (count int) {
	clients := map[string]*kv.Client{}
	for vb, chain := range p.chains(p.hosts[0]) {
		h := p.hostOf(chain.Active())
		if h.running == nil {
			count++
			continue
		}
		if clients[h.node()] == nil {
			clients[h.node()] = p.connect(h)
		}
		if _, err := clients[h.node()].Get(p.t.Context(), uint16(vb), "missing"); !errors.Is(err, mcbp.StatusKeyNotFound) {
			count++
		}
	}
	return count
}
