package insync

import (
	"fmt"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// MajorityWarning says which writes will fail once a bucket has the given chains, or returns "" if
// all chains have a majority. It ignores lost vbuckets, which have their own warning.
func MajorityWarning(bucket string, settings cluster.BucketSettings, chains vbmap.Map) string {
	short := 0
	for _, chain := range chains {
		if chain.Active() != vbmap.Undefined && !Durable(chain) {
			short++
		}
	}
	if short == 0 {
		return ""
	}
	warning := fmt.Sprintf("writes to %d of %d vbuckets will fail until they have a majority of their copies", short, len(chains))
	if settings.HasMinDurability() {
		return bucket + ": with its minimum durability, all " + warning
	}
	return bucket + ": durable " + warning
}
