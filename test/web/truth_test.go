package web

import (
	"fmt"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// These tests check that the page stays true while the cluster changes under it.

// vbucketWith returns the first vbucket of orders in whose chain a node has the given position.
func (m *testManager) vbucketWith(node string, position int) int {
	chains, err := m.api.Map(m.Context(), "orders")
	require.NoError(m, err)
	vb := slices.IndexFunc(chains, func(chain vbmap.Chain) bool { return chain[position] == node })
	require.GreaterOrEqual(m, vb, 0)
	return vb
}

// explain opens the explanation of a vbucket.
func (p *tab) explain(vb int) {
	p.Helper()
	p.do(chromedp.SetValue(chromedp.ID("vb"), strconv.Itoa(vb)))
	p.tabTo("#vb")
	p.press(kb.Enter)
}

// setHidden does to the page what the browser does when the reader leaves its tab, or returns.
func (p *tab) setHidden(hidden bool) {
	p.Helper()
	value[bool](p, fmt.Sprintf(`(Object.defineProperty(document, "hidden", {value: %t, configurable: true}),
		document.dispatchEvent(new Event("visibilitychange")))`, hidden))
}

func TestExplanationFollowsTheSelectionAndTheState(t *testing.T) {
	m := newTestManager(t, "shop")
	_, err := m.api.CreateBucket(t.Context(), client.Bucket{Name: "carts", VBuckets: 8, Replicas: new(1)})
	require.NoError(t, err)
	p := open(t, "http://"+m.addr+"/#token="+readerToken)
	p.shows("#verdict", "2 buckets")
	p.do(chromedp.SetValue(chromedp.ID("bucket"), "orders"))
	p.explain(17)
	p.shows("#explanation", "Clients can use vb 17 of orders")
	p.tabTo("#heat-cells")
	p.press(kb.ArrowRight)
	p.shows("#explanation", "Clients can use vb 18 of orders")
	p.do(chromedp.SetValue(chromedp.ID("bucket"), "carts"))
	p.shows("#explanation", "Clients can use vb 7 of carts")

	vb := m.vbucketWith("n1", 0)
	p.do(chromedp.SetValue(chromedp.ID("bucket"), "orders"))
	p.explain(vb)
	p.shows("#explanation", fmt.Sprintf("Clients can use vb %d of orders", vb))
	require.NoError(t, m.nodes[1].Close())
	p.shows("#explanation", fmt.Sprintf("Clients cannot use vb %d of orders", vb), "shearpin failover n1")
	_, err = m.api.Failover(t.Context(), cluster.FailoverRequest{Nodes: []string{"n1"}})
	require.NoError(t, err)
	p.shows("#explanation", fmt.Sprintf("Clients can use vb %d of orders", vb))
}

func TestSilentCopyIsNotCalledBehind(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	require.NoError(t, m.nodes[1].Close())
	p.explain(m.vbucketWith("n1", 1))
	p.shows("#explanation", "Clients can use", "n1 (replica)")
	assert.NotContains(t, value[string](p, `document.querySelector("#explanation .copies").textContent`), "behind")
}

func TestCrashSaysWhatBecameOfTheConnectionAndTheRebalance(t *testing.T) {
	m := newTestManager(t, "shop")
	m.plan.Arm()
	failed := m.finish(m.grow(0, ""))
	require.Equal(t, cluster.Failed, failed.Outcome)
	again, err := m.api.Rebalance(t.Context(), client.RebalanceRequest{})
	require.NoError(t, err)
	require.Equal(t, cluster.Complete, m.finish(again.ID).Outcome)

	p := open(t, "http://"+m.addr+"/#token="+readerToken) // only now that all is well again
	p.shows("#crashes", "The connection was restarted at", "and connected at", "The crash aborted rebalance "+failed.ID)
}

func TestThePageAgreesWithTheStatusAboutADeadNode(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	vb := m.vbucketWith("n1", 0)
	require.NoError(t, m.nodes[1].Close())
	p.shows("#findings", "With n1 down, clients cannot use 43 vbuckets")
	p.shows("#bucket-facts", "43 without an active")
	p.holds(painted(0, "broken") + "&& !" + painted(0, "replica")) // the dead node is in the first row
	p.shows("#crashes", "but has not connected")
	assert.NotContains(t, value[string](p, `document.querySelector("#crashes").textContent`), "and connected at")

	p.explain(vb)
	p.shows("#explanation", "Clients cannot use", m.status().Advice[0].Text)
	assert.NotContains(t, value[string](p, `document.querySelector("#explanation").textContent`), "where it should be")

	p.do(chromedp.Click(chromedp.CSS(".advice [data-copy]")))
	const label = `document.querySelector(".advice [data-copy]").textContent`
	p.holds(`["Copied", "Selected"].includes(` + label + `)`) // a browser may refuse the clipboard
	p.holds(label + ` === "Copy"`)
}

func TestStoppingARebalanceThatWasReplacedSaysSo(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	first := m.grow(slowly, "")
	p.shows("#stop", "Stop")
	p.tabTo("#stop")
	p.press(kb.Enter)
	p.shows("#confirm", "Stop the rebalance?")

	_, err := m.api.Stop(t.Context(), first)
	require.NoError(t, err)
	second, err := m.api.WithReason("once more").Rebalance(t.Context(), client.RebalanceRequest{})
	require.NoError(t, err)
	p.shows("#progress", "once more")
	p.tabTo("#reason")
	p.press(kb.Enter)
	p.shows("#steered", "Nothing was stopped", "had already ended")
	assert.Equal(t, second.ID, m.status().Run)
}

func TestReportHasTheReasonForAStop(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	id := m.grow(slowly, "n3 is new")
	p.shows("#stop", "Stop")
	p.tabTo("#stop")
	p.press(kb.Enter)
	p.tabTo("#reason")
	p.press("peak hours", kb.Enter)
	require.Equal(t, cluster.Stopped, m.finish(id).Outcome)
	p.shows("#progress", "asked for by admin: n3 is new", "stopped by admin: peak hours")
}

func TestJanitorsRepeatedEventIsOneEntry(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	require.NoError(t, m.nodes[1].Close())
	const janitor = `[...document.querySelectorAll("#event-list p.bad")].filter((p) => p.textContent.includes("janitor"))`
	p.holds(janitor + `.some((p) => /and ([2-9]|\d\d+) more of this kind, the last at \d/.test(p.textContent))`)
	assert.Equal(t, 1, value[int](p, janitor+".length"))
	p.picture("outage")
}

func TestReturningReaderSeesGreyUntilFreshDataArrives(t *testing.T) {
	m := newTestManager(t, "shop")
	p := m.page(adminToken)
	m.grow(slowly, "")
	p.shows("#pause", "Pause")
	const grey = `getComputedStyle(document.querySelector("main")).filter === "grayscale(1)"`
	p.setHidden(true)
	require.NoError(t, m.manager.Process.Signal(syscall.SIGSTOP))
	p.setHidden(false)
	assert.True(t, value[bool](p, grey))
	p.shows("#connection", "The data shown is from")
	p.do(chromedp.Click(chromedp.ID("pause")))
	p.shows("#steered", "Waiting for the manager to pause the rebalance")

	require.NoError(t, m.manager.Process.Signal(syscall.SIGCONT))
	p.holds("!(" + grey + ")")
	p.shows("#pause", "Resume")
	p.shows("#steered", "(hidden)")
}
