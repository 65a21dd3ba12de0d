package main

import (
	"io"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

// withOlderDocuments backs up permanent documents whose collection has since got a limit. It also
// creates the empty bucket "new".
func withOlderDocuments(t *testing.T) (rc *recoveryCluster, want map[place]version) {
	rc = inDrill(t, 1, "--replicas 0")
	rc.run("collections create orders _default.carts")
	want = rc.fill("orders", "carts", "k", 20, 8)
	rc.run("collections edit orders _default.carts --max-ttl 7200")
	rc.run("backup create orders %s", rc.path("move"))
	rc.run("buckets create new --vbuckets 4 --replicas 0")
	return rc, want
}

func TestTheAdviceToStartAMoveOverWorks(t *testing.T) {
	rc, want := withOlderDocuments(t)
	rc.run("backup restore %s new", rc.path("move"))
	rc.run("backup restore %s new --catch-up", rc.path("move"))
	rc.run("buckets flush new --yes")
	require.Contains(t, rc.fails("backup restore %s new", rc.path("move")), "expire earlier")
	refusal := rc.fails("backup restore %s new --catch-up", rc.path("move"))
	require.Contains(t, refusal, "shearpin buckets delete")
	require.Contains(t, refusal, "only safe before clients")

	rc.run("buckets delete new --yes")
	rc.run("buckets create new --vbuckets 4 --replicas 0")
	rc.run("backup restore %s new", rc.path("move"))
	rc.run("backup restore %s new --catch-up", rc.path("move"))
	rc.requireDocuments("new", want)
	assert.EqualValues(t, 7200, rc.collections("new")["carts"])
}

func TestTheAdviceAboutShortenedExpiriesWorks(t *testing.T) {
	rc, want := withOlderDocuments(t)
	rc.run("collections create new _default.carts --max-ttl 7200")
	advised := rc.fails("backup restore %s new", rc.path("move"))
	require.Contains(t, advised, advice.Shortened(7200))
	require.Regexp(t, `(?s)no documents were restored.*remove that limit.*7201.*--shorten-expiry`, advised)

	rc.run("collections edit new _default.carts --max-ttl bucket")
	rc.run("backup restore %s new", rc.path("move"))
	rc.run("collections edit new _default.carts --max-ttl 7201")
	rc.requireDocuments("new", want)
	rc.addNode()
	rc.requireDocuments("new", want)
	assert.Contains(t, rc.fails("backup restore %s new --catch-up", rc.path("move")), advice.OtherLimit(7200))
	refusal, _ := rc.enter(new(transcript), "collections edit new _default.carts --max-ttl 7200")
	assert.Contains(t, refusal, "can't return", "which is why that advice also offers to start over")
}

func TestTheAdviceAboutUnsupportedRoutesNamesRealCommands(t *testing.T) {
	long.Only(t)
	for _, path := range []string{
		"/controller/rebalance", "/controller/stopRebalance", "/controller/failOver", "/controller/setRecoveryType", "/controller/addNode",
		"/controller/startLogsCollection", "/pools/default/buckets", "/pools/default/tasks", "/settings/rbac/users", "/settings/indexes",
		"/settings/autoFailover",
	} {
		named := regexp.MustCompile(`shearpin ([a-z][a-z-]+)`).FindAllStringSubmatch(advice.UnsupportedRoute(path), -1)
		require.NotEmpty(t, named, path)
		for _, command := range named {
			assert.Equal(t, exitComplete, run([]string{command[1], "--help"}, streams{out: io.Discard, err: io.Discard}), command[0])
		}
	}
}
