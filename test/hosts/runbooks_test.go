package hosts

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
)

// runbooks returns the commands of each runbook for a cluster that init made, by its heading.
func runbooks(t *testing.T) map[string]string {
	page, err := os.ReadFile("../../docs/runbooks.md")
	require.NoError(t, err)
	books, title := map[string]string{}, ""
	for i, part := range strings.Split(string(page), "```") {
		if commands, found := strings.CutPrefix(part, "sh\n"); i%2 == 1 && found {
			books[title] += agreeing(commands)
		} else if headings := regexp.MustCompile(`(?m)^#+ (.*)`).FindAllStringSubmatch(part, -1); i%2 == 0 && headings != nil {
			title = headings[len(headings)-1][1]
		}
	}
	return books
}

// agreeing adds --yes to the commands that would ask.
func agreeing(commands string) string {
	return regexp.MustCompile(`shearpin machines \S+`).ReplaceAllString(commands, "$0 --yes")
}

// scriptOf returns the command that prints the plan of a runbook with a single line.
func scriptOf(t *testing.T, title string) string {
	command, _, _ := strings.Cut(runbooks(t)[title], " # ")
	return strings.Replace(strings.TrimSpace(command), "--yes", "--script", 1)
}

// follow types a runbook line by line, and requires the output that its comments show. own sets
// variables to other values than the page does.
func (d *deployment) follow(title, own string) {
	d.t.Helper()
	d.followOn(func(commands string) string { return d.run(d.adapt(commands)) }, title, own)
}

// followOn is follow for the machine that run types on.
func (d *deployment) followOn(run func(commands string) string, title, own string) {
	d.t.Helper()
	book, variables := runbooks(d.t)[title], ""
	require.NotEmpty(d.t, book, title)
	for line := range strings.Lines(book) {
		command, comment, _ := strings.Cut(line, " # ")
		switch {
		case regexp.MustCompile(`^\w+=`).MatchString(command):
			variables += command + "\n" + own + "\n"
		case strings.Contains(command, "systemctl"): // these print nothing, and their comments are remarks
			run(variables + command)
		default:
			output := run(variables + command)
			d.t.Logf("%s\n%s", command, output)
			for part := range strings.SplitSeq(comment, "…") {
				require.Contains(d.t, output, strings.TrimSpace(part), command)
			}
		}
	}
}

func TestEveryRunbookIsFollowed(t *testing.T) {
	files, err := filepath.Glob("*_test.go")
	require.NoError(t, err)
	var source []byte
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		source = append(source, text...)
	}
	for title := range runbooks(t) {
		assert.Contains(t, string(source), `"`+title+`"`, "no test follows %q", title)
	}
}

func (c *busyCluster) runbook(title, own string, trouble func()) {
	c.then(title, func() {
		trouble()
		c.follow(title, own)
	})
}

func noTrouble() {}

func TestRunbooksThatKeepTheMachines(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3")
	c.then("each node gets every vbucket", func() { c.run("shearpin buckets edit orders --replicas 2; shearpin rebalance") })
	c.runbook("Copies that differ", "", noTrouble)
	c.then("one replica again", func() { c.run("shearpin buckets edit orders --replicas 1; shearpin rebalance") })
	c.runbook("A lost manager", "", func() {
		c.hosts[0].run("systemctl stop shearpin shearpin-etcd")
		c.awaitStatus("standbys are missing")
		c.awaitStatus("none is running at https://10.0.0.1:8092")
		c.awaitStatus("Start the manager and etcd on 10.0.0.1")
	})
	const deleted = "Documents deleted by mistake"
	c.then(deleted, func() {
		c.hosts[0].run("systemctl start shearpin-backup@orders.service")
		require.Positive(c.t, c.written)
		for i := range c.written {
			_, err := c.documents.Remove(fmt.Sprint("order", i), nil)
			require.NoError(c.t, err)
		}
		c.followOn(c.hosts[0].run, deleted, "cd /etc/shearpin; folder=/var/lib/shearpin-backup/orders prefix=order")
	})
	c.runbook("A rebalance that failed", "", func() {
		c.run("shearpin throttle --bytes-per-second 1KiB; shearpin nodes edit n1 --weight 3; shearpin rebalance --detach")
		c.hosts[1].run("systemctl kill --signal KILL shearpin-engine") // a clean stop would hand over
		c.run("shearpin wait --idle; shearpin throttle --bytes-per-second 0")
	})
	c.runbook("A lost store", "", func() {
		c.run("shearpin store backup shearpin.backup; shearpin rebalance --remove n2; shearpin init --host n2=10.0.0.3 > add.sh; sh add.sh")
		for _, h := range c.hosts[1:] {
			h.run("systemctl stop shearpin-etcd; rm -r /var/lib/shearpin-etcd/member")
		}
		c.awaitStatus("the store is unavailable")
	})
	c.runbook("Collections in conflict", "", c.giveOneIDTwoNames)
}

// giveOneIDTwoNames does what two programs might do while no manager runs. Each of them reaches one
// node, and creates a collection there under the same ID.
func (c *busyCluster) giveOneIDTwoNames() {
	for _, h := range c.hosts {
		h.run("systemctl stop shearpin")
	}
	login := kv.Credentials{User: "@ns_server", Password: strings.TrimSpace(c.read("cluster/n0/password"))}
	for i, name := range []string{"carts", "items"} {
		engine, err := kv.Connect(c.t.Context(), kv.Endpoint{
			Addr: c.hosts[i].address() + ":11206", Credentials: login, TLS: &tls.Config{RootCAs: c.trustedCAs()},
		}, "orders")
		require.NoError(c.t, err)
		current, err := engine.Manifest(c.t.Context())
		require.NoError(c.t, err)
		text := fmt.Appendf(nil,
			`{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"},{"name":%q,"uid":"8"}]}]}`,
			current.UID+1, name)
		require.NoError(c.t, engine.SetManifest(c.t.Context(), kv.Manifest{Text: text}))
		require.NoError(c.t, engine.Close())
	}
	for _, h := range c.hosts {
		h.run("systemctl start shearpin")
	}
	c.awaitStatus("the ID 8 belongs to _default.carts on n0, but to _default.items on n1")
}

func TestRunbooksThatChangeTheMachines(t *testing.T) {
	c := newCloud(t, 3).busy("--host n2=10.0.0.3")
	c.runbook("Make room", "", func() { c.hosts[1].shrinkDisk(); c.fillDisk(c.hosts[1]) })
	c.runbook("Move to a larger disk", "", func() { c.spare(); c.fillDisk(c.hosts[1]) })
	c.runbook("Add a server group", "one=n4=10.0.0.2,rack-b two=n5=10.0.0.5,rack-b", func() { c.spare(); c.hosts[1].reinstall() })
	c.runbook("Retire a machine", "node=n5", noTrouble)
	c.runbook("Replace a node that works", "node=n4 new=n6=10.0.0.5", noTrouble) // a retired machine can be used again
	c.runbook("Retire a machine", "node=n0", noTrouble)
	c.requireThreeManagers("10.0.0.3", "10.0.0.4", "10.0.0.5")
	assert.Empty(t, c.hosts[0].run("ps -o args= -u shearpin || true; ls /etc/shearpin"))
}

func TestOnlyManagerIsLostAndReplacedByThreeManagers(t *testing.T) {
	c := newBusy(t, 3, "--host n2=10.0.0.3 --managers 1")
	c.runbook("The only manager is lost", "", func() {
		c.spare()
		c.run("shearpin store backup shearpin.backup")
		c.hosts[0].cut()
	})
	c.runbook("Grow to three managers", "new=n0=10.0.0.1", c.hosts[0].reinstall)
	c.requireThreeManagers("10.0.0.1", "10.0.0.2", "10.0.0.4")
}
