package nodeagent

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

func TestTheCopyOfTheRecordsIsVoidOnceAManagerHasNotKeptIt(t *testing.T) {
	l := leadership{node: "n0"}
	lead := func(cluster, manager string, features ...string) (token string) {
		r := wire.Request{Cluster: cluster, Manager: manager, Term: wire.Term{Revision: l.Term.Revision + 1}}
		next, _, err := l.hello(&r, &wire.Hello{Node: "n0", Protocols: wire.Protocols(), Features: features, Former: []string{l.Cluster}})
		require.NoError(t, err)
		l.leader = next
		return next.MirroredSince
	}
	first := lead("c", "first", wire.MirrorRequest)
	assert.Equal(t, first, lead("c", "second", wire.MirrorRequest))
	assert.Equal(t, first, lead("adopted", "third", wire.MirrorRequest))

	lead("adopted", "release 1.3")
	upgraded := lead("adopted", "upgraded again", wire.MirrorRequest)
	assert.NotEqual(t, first, upgraded)

	l.leave(time.Time{})
	assert.NotEqual(t, upgraded, lead("adopted", "after the retirement", wire.MirrorRequest))
}
