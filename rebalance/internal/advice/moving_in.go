package advice

import (
	"fmt"
	"regexp"
)

// The advice in this file names commands without their arguments, because those aren't known here.
// The bucket that is restored into may even belong to a Couchbase Server.

// OnlyBeforeClients is a warning to append to any advice that overwrites or recreates a bucket.
const OnlyBeforeClients = "that is only safe before clients write to the bucket"

// StartOver is the advice for a bucket that a catch-up restore can't complete. It advises deleting
// the bucket rather than flushing it, because a flush leaves the collections in place with their
// maximum TTLs. Those would shorten the expiry of restored documents that were written before the
// maximum was set.
const StartOver = "to start over, delete the bucket (shearpin buckets delete), create it again, and restore without --catch-up; " +
	OnlyBeforeClients

// OtherLimit is for a catch-up into a collection whose maxTTL isn't the backup's.
func OtherLimit(seconds int64) string {
	return fmt.Sprintf("set its maxTTL to %d (shearpin collections edit), and repeat. If that value is refused: %s", seconds, StartOver)
}

// Shortened is the advice for restored documents that expire earlier than in the backup, because
// their collection's maximum TTL has been applied to them. It says to remove the maximum TTL,
// restore again, and then set a slightly different maximum. Setting the same value again may be
// refused.
func Shortened(seconds int64) string {
	return fmt.Sprintf("to keep their expiry, remove that limit (shearpin collections edit), restore the bucket's folder with "+
		"--overwrite, and then set a different limit, such as %d; %s", seconds+1, OnlyBeforeClients)
}

// alternatives maps ns_server's routes to the commands of ours that replace them. The first match
// wins.
var alternatives = []struct {
	path     *regexp.Regexp
	commands string
}{
	{regexp.MustCompile(`^/controller/rebalance`), "shearpin rebalance"},
	{regexp.MustCompile(`^/controller/stopRebalance`), "shearpin stop"},
	{regexp.MustCompile(`^/controller/(failOver|startFailover|startGracefulFailover)`), "shearpin failover"},
	{regexp.MustCompile(`^/controller/(reAddNode|setRecoveryType)`), "shearpin add-back"},
	{regexp.MustCompile(`^/controller/addNode|/serverGroups`), "shearpin machines or shearpin nodes"},
	{regexp.MustCompile(`^/controller/\w+LogsCollection`), "shearpin collect"},
	{regexp.MustCompile(`^/pools/default/buckets`), "shearpin buckets"},
	{regexp.MustCompile(`^/pools/default/tasks|^/nodes/self`), "shearpin status"},
	{regexp.MustCompile(`^/settings/rbac|^/controller/changePassword`), "shearpin users"},
	{regexp.MustCompile(`^/settings/indexes`), "shearpin machines to add a node; there are no indexes"}, // server-add begins here
	{regexp.MustCompile(`^/settings/autoFailover`), "shearpin auto-failover"},
}

// UnsupportedRoute is for a request that only ns_server would answer.
func UnsupportedRoute(path string) string {
	for _, a := range alternatives {
		if a.path.MatchString(path) {
			return "use " + a.commands
		}
	}
	return "see shearpin --help"
}
