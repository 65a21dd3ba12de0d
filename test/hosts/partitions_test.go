package hosts

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// partitionedCluster is a cluster of five hosts whose network is split by packet filters. Clients
// reach all hosts at all times.
type partitionedCluster struct {
	*deployment
	tls *tls.Config
	// login is the agents' user, with which the test writes to a node regardless of the map.
	login kv.Credentials
}

// The managers and etcd are on the first three hosts.
const managerHosts = 3

// newPartitioned returns a cluster without buckets and without automatic failover.
func newPartitioned(t *testing.T) *partitionedCluster {
	d := newDeployment(t, 5)
	for _, h := range d.hosts {
		h.install()
	}
	d.run(strings.Replace(initCommands(t), " --bucket", " --host n3=10.0.0.4 --host n4=10.0.0.5 --bucket", 1))
	files := &tutorial{deployment: d}
	p := &partitionedCluster{
		deployment: d, tls: &tls.Config{RootCAs: files.trustedCAs()},
		login: kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(files.read("cluster/n0/password"))},
	}
	p.hosts[0].shearpin("auto-failover off")
	p.hosts[0].shearpin("buckets delete orders --yes")
	return p
}

func TestPartitions(t *testing.T) {
	p := newPartitioned(t)
	for _, h := range p.hosts[:4] { // so that the node without an active is on a host without etcd
		p.hosts[0].shearpin("nodes edit --weight 2 " + h.node())
	}
	p.hosts[0].shearpin("buckets create orders --vbuckets 4 --replicas 2")
	p.step("an active and its replica are cut off together", func(*deployment) { p.cutOffTogether() })
	p.step("the replica was unheard before", func(*deployment) { p.unheardReplica() })
	p.step("the active is cut off before it gets the shorter topology", func(*deployment) { p.cutBeforeTheTopology() })
	p.step("a link is too slow in a paused rebalance", func(*deployment) { p.slowLink() })
}

// The two are a majority and acknowledge durable writes, so their failover must be refused.
func (p *partitionedCluster) cutOffTogether() {
	vb, active, replica := p.chainWithPureReplica()
	operator := p.hostExcept(active, replica)
	p.split(active, replica)
	cut, client := time.Now(), p.connect(active)
	for i := range 100 {
		require.NoError(p.t, p.setDurably(client, vb, fmt.Sprint("together", i), timeout))
	}
	p.awaitDown(operator, active, replica)
	output, err := operator.try("cd /etc/shearpin; shearpin failover " + active.node() + " " + replica.node())
	require.Error(p.t, err, output)
	assert.Contains(p.t, output, "would lose data")
	warnings := regexp.MustCompile(`may lack changes made since (\S+ [\d:]{8})`).FindAllStringSubmatch(output, -1)
	require.NotEmpty(p.t, warnings, output)
	for _, warning := range warnings {
		since, err := time.ParseInLocation(time.DateTime, warning[1], time.Local)
		require.NoError(p.t, err)
		assert.False(p.t, since.After(cut), "the warning leaves out writes made since %v: %s", cut, output)
	}

	p.heal()
	p.awaitHealthy()
	p.requireKeys(vb, "together", 100)
}

// The replica goes on replicating while no manager can reach it. It is excluded from the topology,
// so the two can't acknowledge anything when they are cut off.
func (p *partitionedCluster) unheardReplica() {
	vb, active, replica := p.chainWithPureReplica()
	operator, client := p.hostExcept(active, replica), p.connect(active)
	replica.drop("tcp dport 11220")
	p.eventually(func(c *assert.CollectT) {
		info, err := client.VBucketDetails(p.t.Context(), vb)
		require.NoError(c, err)
		assert.NotContains(c, info.Topology[0], replica.node())
	})
	for i := range 100 {
		require.NoError(p.t, p.setDurably(client, vb, fmt.Sprint("unheard", i), timeout))
	}
	p.eventually(func(c *assert.CollectT) { // until the other replica is known to have all that the active had then
		output, err := operator.try("cd /etc/shearpin; shearpin failover --check " + active.node() + " " + replica.node())
		assert.NoError(c, err, output)
	})

	p.split(active, replica)
	require.Error(p.t, p.setDurably(client, vb, "cut off", 3*time.Second), "a write that the failover would lose")
	p.awaitDown(operator, active, replica)
	operator.shearpin("failover " + active.node() + " " + replica.node())
	require.Error(p.t, p.setDurably(p.connect(active), vb, "second active", 3*time.Second))

	p.heal()
	operator.shearpin("add-back " + active.node())
	operator.shearpin("add-back " + replica.node())
	operator.shearpin("rebalance")
	p.awaitHealthy()
	p.requireKeys(vb, "together", 100)
	p.requireKeys(vb, "unheard", 100)
}

// The failover of a replica has stored the shorter chain, but the active still counts the replica.
// The two are a majority when they are cut off.
func (p *partitionedCluster) cutBeforeTheTopology() {
	vb, active, replica := p.chainWithPureReplica()
	operator, client := p.hostExcept(active, replica), p.connect(active)
	// The topology follows the chain within a millisecond. To keep it from the engine, drop the
	// agent's SET_VBUCKET and the rest of that connection.
	active.setUp(`ip netns exec "h$N" nft 'add table ip fault; add set ip fault stuck { type inet_service; flags dynamic; }'`)
	active.drop(fmt.Sprintf("iifname lo tcp dport 11209 @ih,0,16 0x80%02x add @stuck { tcp sport }", uint8(mcbp.OpSetVBucket)))
	active.drop("iifname lo tcp sport @stuck")
	replica.drop("tcp dport 11220")
	p.awaitDown(operator, replica)
	operator.run("systemd-run --quiet --working-directory /etc/shearpin shearpin failover " + replica.node()) // it waits for the active
	p.eventually(func(c *assert.CollectT) { assert.NotContains(c, p.chains(operator)[vb], replica.node()) })

	p.split(active, replica)
	for i := range 100 {
		require.NoError(p.t, p.setDurably(client, vb, fmt.Sprint("departed", i), timeout))
	}
	p.awaitDown(operator, active)
	p.eventually(func(c *assert.CollectT) { // until the first failover has given up on the active
		output, err := operator.try("cd /etc/shearpin; shearpin failover " + active.node())
		require.Error(p.t, err, output)
		assert.Contains(c, output, replica.node()+" may have confirmed durable writes")
	})

	p.heal()
	p.eventually(func(c *assert.CollectT) {
		output, err := operator.try("cd /etc/shearpin; shearpin add-back " + replica.node() + " && shearpin rebalance")
		assert.NoError(c, err, output)
	})
	p.awaitHealthy()
	p.requireKeys(vb, "departed", 100)
}

// The replica falls behind while the janitor may repair nothing. Then the active's machine dies.
func (p *partitionedCluster) slowLink() {
	operator := p.hosts[0]
	operator.shearpin("buckets delete orders --yes")
	operator.shearpin("buckets create orders --vbuckets 64 --replicas 1")
	active := p.hosts[managerHosts]
	operator.shearpin("throttle --bytes-per-second 1KiB/s")
	for vb, chain := range p.chains(operator) { // the throttle needs something to hold back
		_, err := p.connect(p.hostOf(chain.Active())).Set(p.t.Context(), uint16(vb), "filler", incompressible(100<<10), 0, 0, 0)
		require.NoError(p.t, err)
	}
	operator.shearpin("rebalance --detach --remove n4")
	operator.shearpin("pause")
	chains := p.chains(operator)
	vb := slices.IndexFunc(chains, func(c vbmap.Chain) bool { return c.Active() == active.node() && !slices.Contains(c, "n4") })
	replica, client := p.hostOf(chains[vb][1]), p.connect(active)

	replica.drop("ip saddr " + active.address() + " tcp sport 11206 limit rate over 20 kbytes/second")
	writes, ticker := 0, time.NewTicker(100*time.Millisecond)
	defer ticker.Stop()
	for ; writes < 300; writes++ { // 100 kB/s for 30 s
		<-ticker.C
		_, err := client.Set(p.t.Context(), uint16(vb), fmt.Sprint("plain", writes), incompressible(10<<10), 0, 0, 0)
		require.NoError(p.t, err)
	}
	output, err := operator.try("cd /etc/shearpin; shearpin wait --healthy --timeout 1s")
	require.Error(p.t, err, output)
	assert.Contains(p.t, output, "1 vbucket with a replica that is not in sync")

	active.cut()
	p.awaitDown(operator, active)
	output, err = operator.try("cd /etc/shearpin; shearpin failover " + active.node())
	require.Error(p.t, err, output)
	assert.Contains(p.t, output, "may lack")
}

func (h *host) node() string { return fmt.Sprint("n", h.number-1) }

func (d *deployment) hostOf(node string) *host {
	n, err := strconv.Atoi(strings.TrimPrefix(node, "n"))
	require.NoError(d.t, err)
	return d.hosts[n]
}

// hostExcept returns a host with a manager.
func (d *deployment) hostExcept(not ...*host) *host {
	return d.hosts[slices.IndexFunc(d.hosts, func(h *host) bool { return !slices.Contains(not, h) })]
}

// drop makes the host ignore the incoming packets that match an nftables expression.
func (h *host) drop(match string) {
	h.setUp(`ip netns exec "h$N" nft 'add table ip fault; add chain ip fault in { type filter hook input priority 0; }; add rule ip fault in ` +
		match + ` drop'`)
}

// split separates some hosts from the others.
func (d *deployment) split(side ...*host) {
	for _, to := range d.hosts {
		for _, from := range d.hosts {
			if slices.Contains(side, to) != slices.Contains(side, from) {
				to.drop("ip saddr " + from.address())
			}
		}
	}
}

func (d *deployment) heal() {
	for _, h := range d.hosts {
		h.setUp(`ip netns exec "h$N" nft flush ruleset`)
	}
}

func (d *deployment) chains(operator *host) (chains vbmap.Map) {
	require.NoError(d.t, json.Unmarshal([]byte(operator.shearpin("buckets map orders --json")), &chains))
	return chains
}

// chainWithPureReplica returns a vbucket with a replica on the node that has no active, which no
// other node would miss. Without these two hosts etcd still has a quorum.
func (p *partitionedCluster) chainWithPureReplica() (vb uint16, active, replica *host) {
	p.awaitHealthy()
	chains := p.chains(p.hosts[0])
	for vb, chain := range chains {
		for _, node := range chain[1:] {
			active, replica = p.hostOf(chain.Active()), p.hostOf(node)
			pure := !slices.ContainsFunc(chains, func(c vbmap.Chain) bool { return c.Active() == node })
			if pure && max(active.number, replica.number) > managerHosts {
				return uint16(vb), active, replica
			}
		}
	}
	require.FailNow(p.t, "no chain fits", "%v", chains)
	return 0, nil, nil
}

func (d *deployment) awaitDown(operator *host, down ...*host) {
	d.eventually(func(c *assert.CollectT) {
		output, _ := operator.try("cd /etc/shearpin; shearpin nodes") // there may be no leader yet
		for _, h := range down {
			assert.Regexp(c, `(?m)^`+h.node()+`\b.*\bdown\b`, output)
		}
	})
}

func (p *partitionedCluster) endpoint(h *host) kv.Endpoint {
	return kv.Endpoint{
		Addr: h.address() + ":11206", Credentials: p.login, TLS: p.tls,
		EngineTLS: kv.TLSPaths{CA: "/etc/shearpin/ca.pem", Certificate: "/etc/shearpin/engine.pem", Key: "/etc/shearpin/engine.key"},
	}
}

func (p *partitionedCluster) connect(h *host) *kv.Client {
	client, err := kv.Connect(p.t.Context(), p.endpoint(h), "orders")
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (p *partitionedCluster) setDurably(client *kv.Client, vb uint16, key string, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), limit)
	defer cancel()
	_, err := client.SetDurably(ctx, vb, key, []byte(key), 0, 0, 0)
	return err
}

// requireKeys reads numbered documents from the vbucket's active.
func (p *partitionedCluster) requireKeys(vb uint16, prefix string, count int) {
	client := p.connect(p.hostOf(p.chains(p.hosts[0])[vb].Active()))
	for i := range count {
		_, err := client.Get(p.t.Context(), vb, fmt.Sprint(prefix, i))
		require.NoError(p.t, err, "%s%d", prefix, i)
	}
}

func incompressible(size int) []byte {
	value := make([]byte, size)
	_, _ = rand.Read(value) // it never fails
	return value
}
