package console

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

func printedStatus(s client.Status) string {
	var out strings.Builder
	New(&out, false).Status(s)
	return out.String()
}

func TestStatusAnnouncesARetryAndHowToCancelIt(t *testing.T) {
	var s client.Status
	assert.NotContains(t, printedStatus(s), "retr")
	s.Retry = &rebalance.PendingRetry{State: rebalance.RetryPending, At: time.Unix(1e9, 0)}
	assert.Contains(t, printedStatus(s), "will be retried automatically at "+printable.Stamp(s.Retry.At))
	assert.Contains(t, printedStatus(s), "shearpin retry cancel")
	s.Retry.State = rebalance.RetryInProgress
	assert.NotContains(t, printedStatus(s), "will be retried")
}

// Only new names are checked, so a store may have any.
func TestStatusEscapesStoredNames(t *testing.T) {
	var s client.Status
	s.Cluster.Name = "shop\nforged"
	s.Members = []rebalance.Member{{Name: "n0", Group: "rack\nforged"}}
	s.Nodes = []rebalance.NodeStatus{{Node: "n0", State: rebalance.NodeUp}}
	assert.Regexp(t, `shop.+forged`, printedStatus(s), "the name stays on its line")
	assert.Regexp(t, `rack.+forged`, printedStatus(s))
}
