package web

import (
	"bufio"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// page opens the page with a token in its link. The test fails if it is ever loaded again.
func (m *testManager) page(token string) *tab {
	p := open(m.T, "http://"+m.addr+"/#token="+url.QueryEscape(token))
	p.shows("#verdict", "All is well", "3 nodes, 1 bucket")
	assert.Equal(m, "http://"+m.addr+"/", value[string](p, "location.href"), "the token stays in the address bar")
	value[bool](p, "window.loadedOnce = true")
	m.Cleanup(func() { assert.True(m, value[bool](p, "window.loadedOnce === true"), "the page was loaded again") })
	return p
}

// slowly is a throttle at which a rebalance outlasts any test.
const slowly = 2 << 10

func TestThePageFollowsARebalance(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	p.shows("#progress", "No rebalance has run yet")
	p.shows("#bucket-list", "orders", "2,000")
	p.holds(painted(2, "active") + "&&" + painted(2, "replica"))

	id := m.grow(30<<10, "n3 is new")
	p.shows("#node-list", "n3", m.nodes[3].Addr())
	p.shows("#progress", "rebalancing, about", "left", "of 64 moves", "asked for by admin: n3 is new")
	p.holds(`document.querySelector("progress").value > 0.3`)
	p.holds(`document.querySelector(".bars").ariaLabel.match(/^replica: .*backfill: .*commit: /) !== null`)
	p.holds(painted(3, "active"))
	m.throttle(slowly)
	p.readable("rebalance")

	m.throttle(0)
	require.Equal(t, cluster.Complete, m.finish(id).Outcome)
	p.shows("#progress", "Last rebalance: complete", "64 of 64 moves")
	p.shows("#heat-nodes", "n3\n32+32")
	p.shows("#event-list", "The rebalance has ended: complete; moves: 64")
	p.shows("#headline", "All is well")

	_, err := m.api.DeleteBucket(t.Context(), "orders", client.Erase{Confirm: true})
	require.NoError(t, err)
	p.shows("#vbuckets", "There is no bucket yet")
}

func TestPageCanBeOperatedByKeyboard(t *testing.T) {
	m := newTestManager(t, "shop")
	p := open(t, "http://"+m.addr)
	p.shows("#sign-in", "Sign in")
	p.press("not the right token", kb.Enter)
	p.shows("#refused", "does not know this token")
	p.do(chromedp.SetValue(chromedp.ID("token"), adminToken)) // no key has an ä
	p.press(kb.Enter)
	p.shows("#headline", "All is well")

	p.tabTo("#heat-cells")
	p.press(kb.End, kb.ArrowLeft, kb.Enter)
	chains, err := m.api.Map(t.Context(), "orders")
	require.NoError(t, err)
	p.shows("#chosen", fmt.Sprintf("vb 126: active on %s, replicated to %s", chains[126][0], chains[126][1]))
	p.shows("#explanation", "Clients can use vb 126")

	id := m.grow(slowly, "")
	p.shows("#pause", "Pause")
	p.tabTo("#pause")
	p.press(kb.Enter)
	p.shows("#findings", "the rebalance is paused", "shearpin resume")
	assert.Equal(t, cluster.Paused, m.status().State)
	p.press(" ") // it has kept the focus through all updates
	p.shows("#progress", "rebalancing")

	p.tabTo("#stop")
	p.press(kb.Enter)
	p.shows("#confirm", "Stop the rebalance?")
	p.press(kb.Enter) // one press too many, which must not confirm it
	p.shows("#confirm", "(hidden)")
	assert.Equal(t, cluster.Rebalancing, m.status().State)
	p.tabTo("#stop")
	p.press(kb.Enter)
	p.tabTo("#reason")
	p.press("too slow & late", kb.Enter)
	assert.Equal(t, cluster.Stopped, m.finish(id).Outcome)
	p.shows("#event-list", "/stop: too slow & late")
	p.shows("#findings", "the last rebalance did not finish: stopped", "Continue the rebalance")

	const members = `#tree [data-fold$="/members"]`
	p.tabTo(members)
	p.press(kb.Enter)
	p.shows("#tree", "orders on n3")

	p.tabTo("#sign-out")
	p.press(kb.Enter)
	p.shows("#sign-in", "Sign in")
	assert.NotContains(t, value[string](p, "document.body.textContent"), "orders")
}

func TestThePageExplainsACrash(t *testing.T) {
	m := newTestManager(t, "shop")
	m.plan.Arm()
	require.Equal(t, cluster.Failed, m.finish(m.grow(0, "")).Outcome)
	p := open(t, "http://"+m.addr+"/#token="+readerToken) // only now, as an operator would
	p.shows("#findings", "the last rebalance did not finish: failed",
		"because consumer connection crashed", "unexpected_stream_end", "shearpin rebalance")
	p.shows("#crashes", "replication of orders", "unexpected_stream_end", "DCP_STREAM_END", "open → crashed")
	p.shows("#timeline", "ended at step")
	p.readable("crash")
}

func TestPageExplainsTheVBucketInItsForm(t *testing.T) {
	p := newTestManager(t, "shop").page(adminToken)
	p.shows("#bucket", "orders")
	p.do(chromedp.SetValue(chromedp.ID("vb"), "17"))
	p.tabTo("#vb")
	p.press(kb.Enter)
	p.shows("#explanation", "Clients can use vb 17")
}

func TestPageShowsAdviceForDeadNode(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	require.NoError(t, m.nodes[1].Close())
	p.shows("#findings .finding", "Critical", "With n1 down, clients cannot use 43 vbuckets")
	p.shows(".advice", "shearpin failover n1")
	p.shows("#node-list", "down, refused")
	p.shows("#tree", "restart")
	p.shows("#findings", "are held (waiting)")
	p.holds(painted(0, "broken") + "&& !" + painted(1, "broken"))
	p.do(chromedp.Click(chromedp.CSS("#findings a")))
	require.NotZero(t, m.vbucketWith("n1", 0), "the first vbucket must be one that works")
	p.shows("#explanation", "Clients cannot use", "n1 (active)")
	p.holds(`/^1 problem · shop/.test(document.title)`)
	p.readable("dead-node")

	_, err := m.api.Failover(t.Context(), cluster.FailoverRequest{Nodes: []string{"n1"}})
	require.NoError(t, err)
	p.shows("#findings", "n1 was failed over", "too few replicas")
	var metrics strings.Builder
	require.NoError(t, m.api.Metrics(t.Context(), &metrics))
	assert.Contains(t, metrics.String(), `shearpin_node_failed_over{node="n1"} 1`, "alerts would go on, although the node was given up")
	p.shows("#findings .finding", "Critical", "cannot accept durable writes")
	assert.NotContains(t, value[string](p, `document.querySelector("#findings").textContent`), "With n1 down")
}

func TestThePageShowsThatClientsCannotWorkAndThatANodeDoesNotPersist(t *testing.T) {
	m := newTestManager(t, "shop", func(o *kvnode.Options) { o.Dir, o.DiskNoSync = t.TempDir(), true })
	p := m.page(adminToken)
	engine, err := kv.Connect(t.Context(), kv.Endpoint{Node: "n0", Addr: m.nodes[0].Addr()}, "orders")
	require.NoError(t, err)
	defer engine.Close()
	m.nodes[2].SetDiskRate(kvnode.DiskStalled)
	defer m.nodes[2].SetDiskRate(0)
	orders := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{m.nodes[0].Addr()}})
	defer orders.Close()
	for i := range 50 {
		_, err := orders.Set(t.Context(), fmt.Sprint(i), kv.Item{Value: []byte("unsaved")})
		require.NoError(t, err)
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) { // this takes a minute
		assert.Equal(c, cluster.NodeNotPersisting, m.status().Nodes[2].Problem)
	}, time.Minute+testTimeout, time.Second)
	p.shows("#findings .finding", "Critical", "written none of its latest changes")
	p.shows(".advice", "shearpin failover --graceful n2")
	p.shows("#node-list", "up, not persisting")

	require.NoError(t, engine.DisableTraffic(t.Context()))
	p.shows("#findings .finding", "Critical", "n0: its engine refuses all writes")
	p.shows(".advice", "shearpin janitor")
	p.shows("#node-list", "clients fail: traffic")
	p.readable("clients-fail")
}

// All nodes are up, and in a maintenance window the janitor reports nothing.
func TestThePageShowsABrokenReplication(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	_, err := m.api.StartMaintenance(t.Context(), time.Hour)
	require.NoError(t, err)
	cut, err := m.faults.Add(fault.Rule{Match: fault.Match{Role: fault.Consumer}, Do: fault.Cut{}})
	require.NoError(t, err)
	p.shows("#findings", "orders: the replication from n0 to n1 is", "replicas fall behind")
	cut.Remove()
	p.holds(`!document.querySelector("#findings").textContent.includes("fall behind")`)
}

// Old figures must not look like current ones.
func TestPageReportsUnreachableManager(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	p.explain(0)
	p.shows("#explanation", "Clients can use")
	require.NoError(t, m.manager.Process.Signal(syscall.SIGSTOP))
	p.shows("#connection", "The manager does not answer", "The data shown is from")
	p.shows("#explanation", "the manager has not answered within 7 s")
	assert.Equal(t, "No connection · Shearpin", value[string](p, "document.title"))
	require.NoError(t, m.manager.Process.Signal(syscall.SIGCONT))
	p.shows("#connection", "(hidden)")

	kill(m.manager)
	p.shows("#connection", "The manager does not answer")
	m.start("shop")
	p.shows("#connection", "(hidden)")
	_, err := m.api.AddNode(t.Context(), m.node(3))
	require.NoError(t, err)
	p.shows("#findings", "the cluster is not balanced")
}

func TestPageEnforcesAPIRoles(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(readerToken)
	p.shows("#viewer", "oncall (read only)")
	m.grow(slowly, "")
	p.shows("#pause", "Pause")
	assert.True(t, value[bool](p, `document.querySelector("#pause").disabled && document.querySelector("#stop").disabled`))
	value[bool](p, `(b => (b.disabled = false, b.click(), true))(document.querySelector("#pause"))`)
	p.shows("#steered", "Could not pause", "this needs admin")
	assert.Equal(t, cluster.Rebalancing, m.status().State)

	m.write("reader.token", "another-token-from-now-on")
	_, err := m.api.Reload(t.Context())
	require.NoError(t, err)
	p.shows("#sign-in", "does not know this token")
	p.shows("main", "(hidden)")
}

func TestThePageShowsNamesAsText(t *testing.T) {
	const markup = `<img/src=x/onerror="window.ran=1"><b>x</b>`
	m := newTestManager(t, markup+" cluster")
	p := m.page(adminToken)
	odd := m.startNode(markup + strings.Repeat("long", 10))
	odd.Group = "</td>" + markup
	for _, node := range []cluster.Node{odd, m.startNode("__proto__")} {
		_, err := m.api.AddNode(t.Context(), node)
		require.NoError(t, err)
	}
	require.Equal(t, cluster.Complete, m.finish(m.grow(0, "\n\nevent: status\ndata: {}\n\n"+markup)).Outcome)
	require.NoError(t, m.nodes[4].Close())

	p.shows("h1", markup+" cluster")
	p.shows("#node-list", odd.Name, odd.Group, "__proto__")
	p.shows(".advice", "shearpin failover '"+odd.Name+"'")
	for _, section := range []string{"#findings", "#heat-nodes", "#progress", "#crashes", "#tree", "#event-list"} {
		p.shows(section, markup)
	}
	assert.False(t, value[bool](p, `"ran" in window || document.querySelector("main img") !== null`))
	_, err := evaluate[string](p, `document.body.innerHTML = "<b>x</b>"`)
	require.ErrorContains(t, err, "TrustedHTML", "the browser would catch a script that makes a mistake")
	p.readable("names")
}

// The operator is signed in, and visits another site in the same tab. That one even
// knows the token.
func TestCrossSitePageCannotChangeCluster(t *testing.T) {
	m := newTestManager(t, "shop")
	m.grow(slowly, "")
	p := open(t, "http://"+m.addr+"/#token="+url.QueryEscape(adminToken))
	p.shows("#pause", "Pause")
	pause := "http://" + m.addr + "/api/v1/rebalances/current/pause"
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w,
			`<!doctype html><form method="post" enctype="text/plain" action=%q><button>Win</button></form><iframe src="http://%s"></iframe>`,
			pause, m.addr)
	}))
	defer other.Close()
	p.do(chromedp.Navigate(other.URL))
	require.Eventually(t, p.unframed.Load, testTimeout, often, "the page may be shown in a frame")

	withToken := fmt.Sprintf(
		`{method: "POST", headers: {"Content-Type": "application/json", Authorization: "Bearer " + unescape(encodeURI(%q))}}`, adminToken)
	for _, options := range []string{withToken, `{method: "POST", mode: "no-cors", credentials: "include"}`} {
		assert.False(t, value[bool](p, fmt.Sprintf(`fetch(%q, %s).then((answer) => answer.ok, () => false)`, pause, options)), options)
	}
	p.do(chromedp.Click(chromedp.CSS("button")))
	p.shows("body", "cross-site requests are refused")

	// After DNS rebinding, another site's requests to this machine count as same-origin.
	_, _ = chromedp.RunResponse(p.ctx, chromedp.Navigate("http://"+strings.Replace(m.addr, "127.0.0.1", "rebound.test", 1)))
	p.shows("body", "is not this machine")
	assert.Equal(t, http.StatusForbidden,
		value[int](p, fmt.Sprintf(`fetch("/api/v1/rebalances/current/pause", %s).then((answer) => answer.status)`, withToken)))
	assert.Equal(t, cluster.Rebalancing, m.status().State)
}

// The demo has agents, so restarts and flight recorders come from other processes.
// startDemo returns the demo, and a function that reads its output until it finds a pattern.
func startDemo(t *testing.T, fault string) (demo *exec.Cmd, until func(pattern string) string) {
	demo = exec.Command(program, "demo", "--page", "--vbuckets", "64", "--docs", "500", "--writers", "0", "--fault", fault)
	out, err := demo.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, demo.Start())
	t.Cleanup(func() { kill(demo) })
	lines := bufio.NewScanner(out)
	return demo, func(pattern string) (found string) {
		for found == "" {
			require.True(t, lines.Scan(), "the demo has ended before %s", pattern)
			found = regexp.MustCompile(pattern).FindString(lines.Text())
		}
		return found
	}
}

func TestThePageReportsAnAutomaticFailover(t *testing.T) {
	demo, until := startDemo(t, "kill-node")
	p := open(t, until(`http://\S+`))
	until("The cluster stays")
	p.shows("#incident-list", "Failed over: n3", "n3 went down",
		"No acknowledged durable write was lost", "all vbuckets have their replicas again",
		"the manager added n3 back", "has restored the placement")
	p.holds(`!document.querySelector("#incident-list").textContent.includes("Left to do")`)
	p.shows("#marks", "n3 is down", "n3 failed over", "rebalance complete")
	p.shows(`[data-series="missing"]`, "peak 32")
	p.holds(`document.querySelectorAll('[data-series="ops"] u').length >= 4`)
	p.readable("healed")
	require.NoError(t, demo.Process.Signal(os.Interrupt))
	require.NoError(t, demo.Wait())
}

func TestThePageOfTheDemo(t *testing.T) {
	demo, until := startDemo(t, "early-stream-end")
	p := open(t, until(`http://\S+`))
	p.shows("#crashes", "unexpected_stream_end", "DCP_STREAM_END")
	p.shows("#tree", "agent of n0", "agent of n3")
	until("The cluster stays")
	p.shows("#progress", "Last rebalance: complete")
	p.shows("#node-list", "connected")
	assert.Empty(t, value[string](p, `document.querySelector("#findings").textContent`))
	p.readable("demo")
	require.NoError(t, demo.Process.Signal(os.Interrupt))
	require.NoError(t, demo.Wait())
}

// With more nodes than the window has room for, the map scrolls, and its rows must stay beside
// their labels. Three buckets are enough to be summarised. Each adds 40 workers and replications to
// the one manager, whose polls would starve the browser on a busy machine.
func TestThePageOfALargeClusterBlamesTheRightNode(t *testing.T) {
	m := &testManager{
		T: t, dir: t.TempDir(), addr: "127.0.0.1:0", plan: fault.New(fault.Options{Kind: fault.EarlyStreamEnd}), members: 40, buckets: 3,
	}
	for i := range m.members {
		m.startNode(fmt.Sprintf("kv%d", i))
	}
	m.open("shop")
	p := open(t, "http://"+m.addr+"/#token="+readerToken)
	p.shows("#verdict", "All is well", "40 nodes, 3 buckets")
	p.look(1440, "light")
	p.picture("large")
	require.NoError(t, m.nodes[33].Close())
	p.shows("#findings", "With kv33", "3 buckets are affected", "the janitor can't repair")
	p.shows("#headline", "1 problem")
	p.shows("#node-list tbody tr", "kv33", "down", "was")
	for row := range m.members {
		if value[bool](p, painted(row, "broken")) {
			assert.Equal(t, "kv33", value[string](p, fmt.Sprintf(`(() => {
				const box = document.querySelector("#heat-cells canvas").getBoundingClientRect(), y = box.top + box.height * (%d + 0.5) / 40;
				return [...document.querySelectorAll("#heat-nodes div")].find((label) => label.getBoundingClientRect().bottom > y).firstChild.textContent;
			})()`, row)))
		}
	}
	p.holds(painted(0, "broken"))
	assert.True(t,
		value[bool](p, `document.querySelector("#heat-cells canvas").clientHeight === document.querySelector("#heat-nodes").scrollHeight`))
	p.picture("large-dead-node")
}
