package nodeagent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

func TestTheCopyOfTheRecordsIsVoidOnceTheAgentHasLeft(t *testing.T) {
	l := leadership{node: "n0"}
	lead := func(cluster, manager string) (token string) {
		r := wire.Request{Cluster: cluster, Manager: manager, Term: wire.Term{Revision: l.Term.Revision + 1}}
		next, _, err := l.hello(&r, &wire.Hello{Node: "n0", Protocols: wire.Protocols(), Former: []string{l.Cluster}})
		require.NoError(t, err)
		l.leader = next
		return next.MirroredSince
	}
	first := lead("c", "first")
	assert.Equal(t, first, lead("c", "second"))
	assert.Equal(t, first, lead("adopted", "third"))

	l.leave(time.Time{})
	assert.NotEqual(t, first, lead("adopted", "after the retirement"))
}
