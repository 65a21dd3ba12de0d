package advice

import "fmt"

// SilentServers is for nodes that keep a bucket from being flushed or deleted.
func SilentServers(nodes []string) Advice {
	return Advice{"Try again when the manager can reach " + And(nodes) + ". If you can't wait, fail over first", failover(nodes)}
}

// UnknownBucket describes a bucket that the given nodes have and the store lacks, and says what to
// do about it.
func UnknownBucket(bucket string, nodes []string) Advice {
	return Advice{
		fmt.Sprintf("bucket %q exists on %s, but not in the manager's store, so it is neither repaired, rebalanced nor backed up. "+
			"If it is somebody else's, run `%s`. Otherwise adopt it", bucket, And(nodes), command("buckets ignore", bucket)),
		StoreOlder(bucket).Command,
	}
}

// DisputedUsers is for an agent whose list of users is neither older nor newer than the store's.
func DisputedUsers() Advice {
	return Advice{
		"That node keeps its own users until your next change of any user, which gives it the store's list. Check that list first",
		command("users list"),
	}
}
