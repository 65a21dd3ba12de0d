package hosts

import (
	"archive/zip"
	"crypto/tls"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/needs"
)

// The steps share one cluster, and each ends with durable writes and a check of all earlier ones.
func TestTheTutorialClusterSurvivesFaults(t *testing.T) {
	c := followTutorial(t)
	c.run("shearpin auto-failover on --no-hand-over") // the steps restart engines, and expect them in the map
	for _, step := range []struct {
		name       string
		realEngine bool
		run        func(*tutorial)
	}{
		{"a standby links to the leader", false, (*tutorial).standby},
		{"SDKs describe the buckets", false, (*tutorial).buckets},
		{"an engine keeps exiting", false, (*tutorial).exitingEngine},
		{"the engine's settings have mistakes", true, (*tutorial).settings},
		{"an application uses up the connections", true, (*tutorial).connections},
		{"a source is nearly out of memory", true, (*tutorial).nearlyFull},
		{"a bug report has the engines' logs", true, (*tutorial).collect},
		{"all hosts reboot", false, (*tutorial).reboot},
		{"all hosts lose power", false, (*tutorial).powerCut},
	} {
		c.step(step.name, func(d *deployment) {
			needs.That(d.t, !step.realEngine || *engine != "", "-engine")
			step.run(c)
			c.awaitHealthy()
			c.write(c.connect())
		})
	}
	c.step("the package is purged", (*deployment).purge)
}

func (d *deployment) awaitHealthy() { d.hosts[0].shearpin("wait --healthy") }

// awaitStatus waits until status prints the given text.
func (d *deployment) awaitStatus(text string) {
	d.eventually(func(c *assert.CollectT) {
		output, _ := d.hosts[0].try("cd /etc/shearpin; shearpin status") // its exit status is not the point
		assert.Contains(c, strings.Join(strings.Fields(output), " "), text)
	})
}

// managers returns the host of the leader, and what the other managers answer.
func (c *tutorial) managers() (leader *host, standbys []string) {
	client := &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.trustedCAs()}, DisableKeepAlives: true}, Timeout: timeout,
	}
	for _, h := range c.hosts {
		url := "https://" + h.address() + ":8092"
		request, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, url+"/api/v1/status", http.NoBody)
		require.NoError(c.t, err)
		request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(c.read("cluster/n0/admin.token")))
		response, err := client.Do(request)
		require.NoError(c.t, err)
		answer, err := io.ReadAll(response.Body)
		require.NoError(c.t, err)
		require.NoError(c.t, response.Body.Close())
		if response.StatusCode == http.StatusOK {
			leader = h
		} else {
			standbys = append(standbys, string(answer))
		}
	}
	require.Len(c.t, standbys, 2)
	return leader, standbys
}

func (c *tutorial) standby() {
	leader, standbys := c.managers()
	for _, answer := range standbys {
		assert.Contains(c.t, answer, "https://"+leader.address()+":8092")
	}
}

// nodeProgram is an application that uses the Node SDK.
const nodeProgram = `const [seeds, password] = process.argv.slice(1)
require('couchbase').connect(seeds, {username: 'shop', password, security: {trustStorePath: 'cluster/n0/ca.pem'}}).then(async cluster => {
  console.log((await cluster.buckets().getBucket('orders')).name, (await cluster.buckets().getAllBuckets()).length)
  await cluster.close()
})`

func (c *tutorial) buckets() {
	all, err := c.cluster().Buckets().GetAllBuckets(nil)
	require.NoError(c.t, err)
	assert.Contains(c.t, all, "orders")
	c.step("the Node SDK", func(d *deployment) {
		needs.That(d.t, *nodeModules != "", "-node-modules")
		assert.Equal(d.t, "orders 1\n", c.run(`NODE_PATH=$1 node -e "$2" "$3" "$4"`, *nodeModules, nodeProgram, c.seeds, c.password))
	})
}

// nearlyFull lowers the share of the quota above which engines refuse streams, because clients
// can't reliably hold a bucket above 96 %. Only the name of the user gets the rebalance its
// streams.
func (c *tutorial) nearlyFull() {
	c.hosts[0].shearpin("buckets create stock --vbuckets 8 --replicas 0")
	for _, h := range c.hosts {
		login := kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(c.read("cluster/n0/password"))}
		client, err := kv.Connect(c.t.Context(), kv.Endpoint{
			Addr: h.address() + ":11206", Credentials: login, TLS: &tls.Config{RootCAs: c.trustedCAs()},
		}, "stock")
		require.NoError(c.t, err)
		const flush = "\x00\x00\x00\x01" // the category of the setting
		answer, err := client.Do(c.t.Context(), &mcbp.Packet{
			Opcode: mcbp.OpSetParam, Extras: []byte(flush), Key: []byte("backfill_mem_threshold"), Value: []byte("0"),
		})
		require.NoError(c.t, err)
		require.Equal(c.t, mcbp.StatusSuccess, answer.Status(), "%s", answer.Value())
		require.NoError(c.t, client.Close())
	}
	c.hosts[0].shearpin("buckets edit stock --replicas 1")
	assert.Contains(c.t, c.hosts[0].shearpin("rebalance --json"), `"complete"`)
	c.hosts[0].shearpin("buckets delete stock --yes")
}

func (c *tutorial) collect() {
	c.hosts[0].shearpin("collect /root/report.zip")
	report, err := zip.OpenReader(c.hosts[0].dir + "/root/root/report.zip")
	require.NoError(c.t, err)
	defer report.Close()
	logs, err := fs.ReadFile(report, "manager/engine-logs.txt")
	require.NoError(c.t, err)
	assert.Len(c.t, regexp.MustCompile(`(?m)^==> n\d <==\n\d{4}-`).FindAll(logs, -1), len(c.hosts), "%.500s", logs)
}

func (c *tutorial) exitingEngine() {
	restriction, want := "RestrictAddressFamilies=~AF_NETLINK", "Its last error: getifaddrs(): Address family not supported"
	if *engine == "" {
		restriction, want = "RestrictAddressFamilies=~AF_INET AF_INET6", "Its last error: listen tcp"
	}
	const folder, restart = "/run/systemd/system/shearpin-engine.service.d", "; systemctl daemon-reload; systemctl restart shearpin-engine"
	c.hosts[1].run(fmt.Sprintf(`mkdir %s; printf '[Service]\n%s\n' > %[1]s/fault.conf`, folder, restriction) + restart)
	c.awaitStatus(want)
	c.hosts[1].run("rm -r " + folder + restart)
}

// configure gives a host's engine other settings.
func (h *host) configure(settings string) {
	h.run(`cd /etc/shearpin; echo '` + settings + `' > settings.json
		grep -q settings_file agent.yaml || sed -i 's/^daemon:/&\n  settings_file: settings.json/' agent.yaml
		systemctl reload shearpin-agent`)
}

func (c *tutorial) settings() {
	h := c.hosts[1]
	h.configure(`{"max_connections": "70000"}`)
	output, err := h.try("cd /etc/shearpin; shearpin agent --check")
	require.Error(c.t, err)
	assert.Contains(c.t, output, "max_connections must be a whole number")
	c.awaitStatus("max_connections must be a whole number")

	h.configure(`{"logger": {"cyclesize": 1000000}}`)
	c.awaitStatus("the setting logger, which is invalid or needs a restart")
	h.run("systemctl stop shearpin-engine; rm /var/lib/shearpin-engine/log/*; systemctl start shearpin-engine")
	c.awaitHealthy()
	assert.Contains(c.t, h.run("ls /var/lib/shearpin-engine/log"), "memcached.log")
}

func (c *tutorial) connections() {
	h := c.hosts[2]
	h.configure(`{"max_connections": 250, "system_connections": 200}`)
	documents := c.connect()
	c.write(documents)
	c.eventually(func(t *assert.CollectT) {
		for range 20 {
			conn, err := (&tls.Dialer{Config: &tls.Config{RootCAs: c.trustedCAs()}}).DialContext(c.t.Context(), "tcp", h.address()+":11207")
			if err != nil {
				return
			}
			c.t.Cleanup(func() { _ = conn.Close() })
		}
		t.Errorf("the engine still accepts connections")
	})
	for _, each := range c.hosts { // replication out of the node has to connect again too
		each.run("systemctl restart shearpin-agent")
	}
	c.awaitHealthy()
	c.awaitStatus("of at most 50 user connections")
	c.write(documents)
	h.configure(`{"max_connections": 65000, "system_connections": 5000}`)
	// A container can't have more open files than the machine that runs the test allows.
	openFiles := strings.TrimSpace(h.run("awk '/open files/ { print $5 }' /proc/$(systemctl show --value -p MainPID shearpin-engine)/limits"))
	if openFiles == "200000" {
		c.awaitStatus("max_connections 60000 instead of 65000; restart the engine")
	} else {
		c.awaitStatus("instead of 65000; raise the engine's limit of " + openFiles + " open files, and restart it")
	}
}

func (c *tutorial) reboot() {
	for _, h := range c.hosts {
		h.run("touch /run/rebooting")
		h.runSoon("reboot")
	}
	for _, h := range c.hosts {
		h.awaitLogin()
	}
}

func (c *tutorial) powerCut() {
	for _, h := range c.hosts {
		h.cut()
	}
	for _, h := range c.hosts {
		h.boot()
	}
	c.hosts[0].awaitLogin()
}

func (d *deployment) purge() {
	const running = "ps -o args= -u shearpin || true"
	d.hosts[0].run(`printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d; dpkg --remove shearpin`)
	assert.Contains(d.t, d.hosts[0].run(running), "shearpin agent", "policy-rc.d forbids stopping it")

	d.hosts[1].run("dpkg --purge shearpin")
	assert.Empty(d.t, d.hosts[1].run(running))
	assert.Empty(d.t, d.hosts[1].run("find /etc/systemd -name 'shearpin*'"))
}
