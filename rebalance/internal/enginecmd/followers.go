package enginecmd

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// streamStat matches a statistic that an engine has for each stream, and captures the name of the
// connection and the vbucket.
var streamStat = regexp.MustCompile(`(?s)^eq_dcpq:(.*):stream_(\d+)_flags$`)

// disconnectFollowers closes the connections on which applications stream from some dead copies, so
// that they turn to the new actives.
//
// A change of state normally ends a copy's streams, but [Drain] leaves them open. They can't be
// ended by making the copy a replica for a moment: if that were interrupted, its changes would no
// longer count as an old active's. An engine closes a connection when another takes its name.
func disconnectFollowers(ctx context.Context, at Engine, dead []uint16) error {
	if len(dead) == 0 {
		return nil
	}
	var followers []string
	err := at.Stats(ctx, "dcp", func(key, _ string) {
		if match := streamStat.FindStringSubmatch(key); match != nil && !isOwnConnection(match[1]) {
			if vb, err := strconv.ParseUint(match[2], 10, 16); err == nil && slices.Contains(dead, uint16(vb)) {
				followers = append(followers, strings.Clone(match[1]))
			}
		}
	})
	if err != nil {
		return err
	}
	for _, name := range lists.Union(followers) {
		conn, err := at.OpenDCP(ctx, name, kv.Producer)
		if err != nil {
			return err
		}
		kv.Abort(conn)
	}
	return nil
}

// isOwnConnection reports whether a DCP connection belongs to Shearpin, which ends its streams
// itself.
func isOwnConnection(name string) bool {
	return strings.HasPrefix(name, "replication:") || strings.HasPrefix(name, "shearpin:")
}
