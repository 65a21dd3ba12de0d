package advice

import (
	"fmt"
	"regexp"
)

// Unlike other advice, the advice in this file only mentions commands by name, because their
// arguments aren't known here. The target of the restore may even be a bucket of Couchbase Server.

// OnlyBeforeClients is a warning to append to any advice that overwrites or recreates a bucket.
const OnlyBeforeClients = "that is only safe before clients write to the bucket"

// StartOver is the advice for a bucket that "backup restore --catch-up" can't bring up to date.
//
// It says to delete the bucket, not to flush it. A flush would leave the collections and their
// maximum TTLs in place. These would shorten the expiry of restored documents that were originally
// written before the maximum was set.
const StartOver = "to start over, delete the bucket (shearpin buckets delete), create it again, and restore without --catch-up; " +
	OnlyBeforeClients

// OtherLimit is the advice for a restore with --catch-up that finds a collection whose maxTTL
// differs from the one in the backup. The argument is the backup's maxTTL.
func OtherLimit(seconds int64) string {
	return fmt.Sprintf("set its maxTTL to %d (shearpin collections edit), and repeat. If that value is refused: %s", seconds, StartOver)
}

// Shortened is the advice for documents whose expiry a restore shortens because of their
// collection's maximum TTL, which is the argument. It suggests one second more than before, because
// going back to the same value may be refused.
func Shortened(seconds int64) string {
	return fmt.Sprintf("to keep their expiry, remove that limit (shearpin collections edit) before you restore them, "+
		"and afterwards set a different limit, such as %d", seconds+1)
}

const (
	// ShortenedByBucket is like [Shortened], for the bucket's maximum TTL. Setting that limit again
	// would shorten the expiries after all, at the next move.
	ShortenedByBucket = "to keep their expiry, restore them into a bucket without that limit"
	// ShortenExpiry names the flag that accepts earlier expiries.
	ShortenExpiry = "to accept the earlier expiry, pass --shorten-expiry"
	// BypassManager names the flag with which a restore needs no manager.
	BypassManager = "--bypass-manager changes the collections on the engines instead, which is only safe while nobody else changes them"
)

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

// UnsupportedRoute returns a hint for the error response to a REST path that only ns_server
// implements. The hint names the shearpin commands to use instead.
func UnsupportedRoute(path string) string {
	for _, a := range alternatives {
		if a.path.MatchString(path) {
			return "use " + a.commands
		}
	}
	return "see shearpin --help"
}
