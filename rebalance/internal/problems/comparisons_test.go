package problems

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestAVBucketWithSeveralBadCopiesGetsOneCommand(t *testing.T) {
	for kind, found := range map[string]List{
		"unreadable": unreadableCopies("orders", []cluster.UnreadableCopy{{VB: 1, Node: "a"}, {VB: 1, Node: "b"}, {VB: 2, Node: "c"}}),
		"differing": differingCopies("orders", []cluster.DifferingCopies{
			{VB: 1, Nodes: []string{"d", "a"}, Outside: "d"},
			{VB: 1, Nodes: []string{"d", "b"}, Outside: "d"},
			{VB: 2, Nodes: []string{"d", "c"}, Outside: "d"},
		}),
	} {
		var flags []string
		for _, f := range found {
			_, after, _ := strings.Cut(f.Text, "shearpin keep-copy orders NODE ")
			flags = append(flags, after)
		}
		assert.Equal(t, []string{"--vbuckets 1 --allow-loss", "--vbuckets 2 --allow-loss"}, flags, kind)
	}
}
