package client

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// There is one method for each API path. Their comments are also the descriptions in openapi.json.

// call sends a request and returns its answer.
func call[T any](ctx context.Context, c *Client, method, path string, in any) (T, error) {
	var out, none T
	if err := c.Do(ctx, method, Prefix+path, in, &out); err != nil {
		return none, err
	}
	return out, nil
}

func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	return call[T](ctx, c, http.MethodGet, path, nil)
}

// path builds a URL path from a base such as /nodes, by appending each name as an escaped segment.
func path(collection string, names ...string) string {
	for _, name := range names {
		collection += "/" + url.PathEscape(name)
	}
	return collection
}

// The manager.

// Alive succeeds if the manager's process answers. It needs no token.
func (c *Client) Alive(ctx context.Context) error {
	return c.Do(ctx, http.MethodGet, "/healthz", nil, nil)
}

// Ready succeeds if the manager is the leader, the configured buckets exist, and at least one node
// accepts the manager's password. It needs no token.
func (c *Client) Ready(ctx context.Context) (ready Readiness, err error) {
	err = c.Do(ctx, http.MethodGet, "/readyz", nil, &ready)
	return ready, err
}

// Metrics writes the metrics, in the text format of Prometheus.
func (c *Client) Metrics(ctx context.Context, w io.Writer) error { return c.Copy(ctx, "/metrics", w) }

// Status returns what the manager is doing, and the health of nodes and buckets. The manager
// answers without waiting for any node.
func (c *Client) Status(ctx context.Context) (Status, error) { return get[Status](ctx, c, "/status") }

// Reload makes the manager read its configuration again. An invalid file changes nothing.
func (c *Client) Reload(ctx context.Context) (Reloaded, error) {
	return call[Reloaded](ctx, c, http.MethodPost, "/reload", nil)
}

// Tree returns the supervision trees of the manager and of the agents.
func (c *Client) Tree(ctx context.Context) (Process, error) { return get[Process](ctx, c, "/tree") }

// Events yields the logged events whose Seq is greater than since. If follow is set, it then yields
// new events until ctx ends or the manager shuts down. If Events yields an error, the sequence ends
// there, and later events are not reported.
func (c *Client) Events(ctx context.Context, since uint64, follow bool) iter.Seq2[cluster.LoggedEvent, error] {
	return stream[cluster.LoggedEvent](ctx, c, fmt.Sprintf("/events?since=%d&follow=%t", since, follow))
}

// Diagnostics writes one part of a bug report to w. The name of the part is one of configuration,
// engines, goroutines, log, nodes, replications or version.
func (c *Client) Diagnostics(ctx context.Context, part string, w io.Writer) error {
	return c.Copy(ctx, Prefix+path("/diagnostics", part), w)
}

// Backup writes a backup of the manager's whole store to w. It requires admin access.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	return c.Copy(ctx, Prefix+"/store/backup", w)
}

// RecordBackup tells the manager about an attempt to back up a bucket, which the status and the
// metrics then show.
func (c *Client) RecordBackup(ctx context.Context, bucket string, attempt cluster.BackupAttempt) error {
	return c.Do(ctx, http.MethodPut, Prefix+path("/buckets", bucket, "backup"), attempt, nil)
}

// SetRestoring marks a restore of a whole cluster as unfinished, so that the restore may be
// repeated even though the cluster has documents. An empty value clears the marker.
func (c *Client) SetRestoring(ctx context.Context, mark cluster.Restoring) error {
	return c.Do(ctx, http.MethodPut, Prefix+"/restoring", mark, nil)
}

// SetReplacement records that machines of the cluster are being replaced. Until the record is
// cleared, the manager refuses any machine that asks for permission to stop its engine. An empty
// value clears the record.
func (c *Client) SetReplacement(ctx context.Context, replacement cluster.Replacement) error {
	return c.Do(ctx, http.MethodPut, Prefix+"/replacement", replacement, nil)
}

// SetRollingRestart records an unfinished rolling restart, which the status then shows. An empty
// value clears the record.
func (c *Client) SetRollingRestart(ctx context.Context, restart cluster.RollingRestart) error {
	return c.Do(ctx, http.MethodPut, Prefix+"/rolling-restart", restart, nil)
}

// RestoreUsers adds the accounts of a backup with their old passwords. It replaces users of the
// same names, and keeps all others.
func (c *Client) RestoreUsers(ctx context.Context, saved cluster.SavedUsers) (cluster.Users, error) {
	return call[cluster.Users](ctx, c, http.MethodPatch, "/users", saved)
}

// Janitor runs the janitor at once, which checks and repairs all buckets.
func (c *Client) Janitor(ctx context.Context) (Janitor, error) {
	return call[Janitor](ctx, c, http.MethodPost, "/janitor", nil)
}

// Maintenance returns the current maintenance window, if there is one.
func (c *Client) Maintenance(ctx context.Context) (Maintenance, error) {
	return get[Maintenance](ctx, c, "/maintenance")
}

// StartMaintenance starts a maintenance window, during which the manager takes no automatic action.
// The window's length counts from now, and is at most a week.
func (c *Client) StartMaintenance(ctx context.Context, length time.Duration) (Maintenance, error) {
	return call[Maintenance](ctx, c, http.MethodPut, "/maintenance", MaintenanceRequest{For: cluster.Seconds(length.Seconds())})
}

// EndMaintenance ends the maintenance window now.
func (c *Client) EndMaintenance(ctx context.Context) (Maintenance, error) {
	return call[Maintenance](ctx, c, http.MethodDelete, "/maintenance", nil)
}

// Rebalances. In these methods, id may be [Current].

// Plan returns what a rebalance would do.
func (c *Client) Plan(ctx context.Context, request RebalanceRequest) (*cluster.Plan, error) {
	return call[*cluster.Plan](ctx, c, http.MethodPost, "/plan", request)
}

// Rebalance starts a rebalance and returns at once.
func (c *Client) Rebalance(ctx context.Context, request RebalanceRequest) (Started, error) {
	return call[Started](ctx, c, http.MethodPost, "/rebalances", request)
}

// Stop stops a rebalance, and returns its report when it has ended.
func (c *Client) Stop(ctx context.Context, id string) (*cluster.Report, error) {
	return call[*cluster.Report](ctx, c, http.MethodPost, path("/rebalances", id, "stop"), nil)
}

// Pause pauses a rebalance: running moves finish, but no new moves start.
func (c *Client) Pause(ctx context.Context, id string) (Started, error) {
	return call[Started](ctx, c, http.MethodPost, path("/rebalances", id, "pause"), nil)
}

// Resume continues a paused rebalance.
func (c *Client) Resume(ctx context.Context, id string) (Started, error) {
	return call[Started](ctx, c, http.MethodPost, path("/rebalances", id, "resume"), nil)
}

// AbortMove aborts the move of one vbucket, and lets the rest of the rebalance continue. It is
// refused once the vbucket has begun to switch to its new chain.
func (c *Client) AbortMove(ctx context.Context, id string, move Move) (Move, error) {
	return call[Move](ctx, c, http.MethodPost, path("/rebalances", id, "abort-move"), move)
}

// Reports returns the reports of the last rebalances, newest first.
func (c *Client) Reports(ctx context.Context) ([]cluster.Report, error) {
	return get[[]cluster.Report](ctx, c, "/reports")
}

// Report returns the report of a rebalance that has ended.
func (c *Client) Report(ctx context.Context, id string) (*cluster.Report, error) {
	return get[*cluster.Report](ctx, c, path("/reports", id))
}

// Throttle returns the limits that slow rebalances down.
func (c *Client) Throttle(ctx context.Context) (cluster.Throttle, error) {
	return get[cluster.Throttle](ctx, c, "/throttle")
}

// SetThrottle replaces the limits that slow rebalances down, and also applies them to a running
// rebalance.
func (c *Client) SetThrottle(ctx context.Context, throttle cluster.Throttle) (cluster.Throttle, error) {
	return call[cluster.Throttle](ctx, c, http.MethodPut, "/throttle", throttle)
}

// EditThrottle is like [Client.SetThrottle], but only replaces the limits that are set in the edit.
func (c *Client) EditThrottle(ctx context.Context, edit ThrottleEdit) (cluster.Throttle, error) {
	return call[cluster.Throttle](ctx, c, http.MethodPatch, "/throttle", edit)
}

// PendingRetry returns the pending retry of a failed rebalance. If there is none, the result's
// State is [cluster.RetryNotPending].
func (c *Client) PendingRetry(ctx context.Context) (*cluster.PendingRetry, error) {
	return get[*cluster.PendingRetry](ctx, c, "/retry")
}

// CancelRetry cancels the pending retry of a failed rebalance.
func (c *Client) CancelRetry(ctx context.Context) error {
	return c.Do(ctx, http.MethodDelete, Prefix+"/retry", nil, nil)
}

// Nodes.

// Nodes returns the members of the cluster. For their health, see [Client.Status].
func (c *Client) Nodes(ctx context.Context) ([]cluster.Member, error) {
	return get[[]cluster.Member](ctx, c, "/nodes")
}

// AddNode adds a node. The next rebalance moves vbuckets to it.
func (c *Client) AddNode(ctx context.Context, node cluster.Node) (cluster.Member, error) {
	return call[cluster.Member](ctx, c, http.MethodPost, "/nodes", node)
}

// EditNode changes the addresses, server group, weight or agent of a node.
func (c *Client) EditNode(ctx context.Context, name string, edit cluster.NodeEdit) (cluster.Member, error) {
	return call[cluster.Member](ctx, c, http.MethodPatch, path("/nodes", name), edit)
}

// EditNodes changes several nodes in one step, which allows two nodes to swap their addresses. The
// edits are keyed by node name.
func (c *Client) EditNodes(ctx context.Context, edits map[string]cluster.NodeEdit) ([]cluster.Member, error) {
	return call[[]cluster.Member](ctx, c, http.MethodPatch, "/nodes", edits)
}

// RemoveNode is [Client.RemoveNodeWith] without any options.
func (c *Client) RemoveNode(ctx context.Context, name string) error {
	return c.RemoveNodeWith(ctx, name, cluster.Removal{})
}

// RemoveNodeWith removes a node that no bucket uses, after saving its diverged changes.
func (c *Client) RemoveNodeWith(ctx context.Context, name string, removal cluster.Removal) error {
	return c.Do(ctx, http.MethodDelete, Prefix+path("/nodes", name), removal, nil)
}

// Users returns the accounts of applications, and the nodes that don't have the latest change yet.
// AddUser, EditUser and RemoveUser return the same information.
func (c *Client) Users(ctx context.Context) (cluster.Users, error) {
	return get[cluster.Users](ctx, c, "/users")
}

// AddUser creates an account for an application.
func (c *Client) AddUser(ctx context.Context, user cluster.NewUser) (cluster.Users, error) {
	return call[cluster.Users](ctx, c, http.MethodPost, "/users", user)
}

// EditUser changes the roles or passwords of a user.
func (c *Client) EditUser(ctx context.Context, name string, edit cluster.UserEdit) (cluster.Users, error) {
	return call[cluster.Users](ctx, c, http.MethodPatch, path("/users", name), edit)
}

// RemoveUser deletes an account.
func (c *Client) RemoveUser(ctx context.Context, name string) (cluster.Users, error) {
	return call[cluster.Users](ctx, c, http.MethodDelete, path("/users", name), nil)
}

// Failover fails over nodes, and makes copies on other nodes active. The answer lists any steps
// that could not be completed.
func (c *Client) Failover(ctx context.Context, request cluster.FailoverRequest) (Failover, error) {
	return call[Failover](ctx, c, http.MethodPost, "/failover", request)
}

// GracefulFailover starts a rebalance that moves the actives off working nodes, and
// then fails them over.
func (c *Client) GracefulFailover(ctx context.Context, nodes []string) (Started, error) {
	request := FailoverRequest{Nodes: nodes, Graceful: true}
	return call[Started](ctx, c, http.MethodPost, "/failover", request)
}

// CheckFailover returns what a failover would do, or the error with which it would be refused.
// Nothing changes.
func (c *Client) CheckFailover(ctx context.Context, request cluster.FailoverRequest) (Failover, error) {
	return call[Failover](ctx, c, http.MethodPost, "/failover/check", request)
}

// CheckGracefulFailover is like [Client.CheckFailover], for a graceful failover.
func (c *Client) CheckGracefulFailover(ctx context.Context, nodes []string) (Failover, error) {
	request := FailoverRequest{Nodes: nodes, Graceful: true}
	return call[Failover](ctx, c, http.MethodPost, "/failover/check", request)
}

// AddBack returns a failed-over node to the cluster.
func (c *Client) AddBack(ctx context.Context, name string, request AddBack) (AddedBack, error) {
	return call[AddedBack](ctx, c, http.MethodPost, path("/nodes", name, "add-back"), request)
}

// AutoFailover returns the conditions for automatic failovers, and the decision about the nodes
// that are down now.
func (c *Client) AutoFailover(ctx context.Context) (cluster.AutoFailover, error) {
	return get[cluster.AutoFailover](ctx, c, "/auto-failover")
}

// ResetAutoFailover sets the count of automatic failovers to 0.
func (c *Client) ResetAutoFailover(ctx context.Context) (cluster.AutoFailover, error) {
	return call[cluster.AutoFailover](ctx, c, http.MethodPost, "/auto-failover/reset", nil)
}

// CancelRebuild cancels the automatic rebuild of the replicas lost in an automatic failover, unless
// the rebuild has already started. The next rebalance builds those replicas instead.
func (c *Client) CancelRebuild(ctx context.Context) (cluster.AutoFailover, error) {
	return call[cluster.AutoFailover](ctx, c, http.MethodDelete, "/auto-failover/rebuild", nil)
}

// Incidents returns the latest automatic failovers, including those that the manager refused to
// carry out, newest first.
func (c *Client) Incidents(ctx context.Context) ([]cluster.Incident, error) {
	return get[[]cluster.Incident](ctx, c, "/auto-failover/incidents")
}

// SetAutoFailover changes the conditions for automatic failovers. Zero fields keep their value.
func (c *Client) SetAutoFailover(ctx context.Context, settings cluster.AutoFailoverSettings) (cluster.AutoFailover, error) {
	return call[cluster.AutoFailover](ctx, c, http.MethodPut, "/auto-failover", settings)
}

// Buckets.

// Buckets returns the buckets, as in the status.
func (c *Client) Buckets(ctx context.Context) ([]cluster.BucketStatus, error) {
	return get[[]cluster.BucketStatus](ctx, c, "/buckets")
}

// CreateBucket creates a bucket, and returns once its replicas are set up.
func (c *Client) CreateBucket(ctx context.Context, bucket Bucket) (NewBucket, error) {
	return call[NewBucket](ctx, c, http.MethodPost, "/buckets", bucket)
}

// EditBucket changes the replicas, memory quota or compaction of a bucket.
func (c *Client) EditBucket(ctx context.Context, bucket string, edit cluster.BucketEdit) (cluster.BucketChange, error) {
	return call[cluster.BucketChange](ctx, c, http.MethodPatch, path("/buckets", bucket), edit)
}

// CheckBucketEdit returns the warnings that an edit would cause, without applying the edit.
func (c *Client) CheckBucketEdit(ctx context.Context, bucket string, edit cluster.BucketEdit) (cluster.BucketChange, error) {
	return call[cluster.BucketChange](ctx, c, http.MethodPost, path("/buckets", bucket, "check"), edit)
}

// AcknowledgeLosses clears a bucket's record of changes that may have been lost, so that the status
// and the metrics no longer show it. It returns the entries that it has cleared.
func (c *Client) AcknowledgeLosses(ctx context.Context, bucket string) ([]cluster.PossibleLoss, error) {
	return call[[]cluster.PossibleLoss](ctx, c, http.MethodDelete, path("/buckets", bucket, "losses"), nil)
}

// IgnoreBucket declares that a bucket which the nodes have and the store lacks is somebody else's.
func (c *Client) IgnoreBucket(ctx context.Context, bucket string) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, path("/buckets", bucket, "ignore"), nil)
	return err
}

// FlushBucket deletes all documents of a bucket.
func (c *Client) FlushBucket(ctx context.Context, bucket string, request Erase) (cluster.BucketChange, error) {
	return call[cluster.BucketChange](ctx, c, http.MethodPost, path("/buckets", bucket, "flush"), request)
}

// DeleteBucket deletes a bucket with all its documents.
func (c *Client) DeleteBucket(ctx context.Context, bucket string, request Erase) (cluster.BucketChange, error) {
	return call[cluster.BucketChange](ctx, c, http.MethodDelete, path("/buckets", bucket), request)
}

// Adopt copies the newest map of a bucket from the nodes into the store. Use it if the store is out
// of date or was lost.
func (c *Client) Adopt(ctx context.Context, bucket string, request Adopt) (cluster.BucketStatus, error) {
	return call[cluster.BucketStatus](ctx, c, http.MethodPost, path("/buckets", bucket, "adopt"), request)
}

// KeepCopy starts a rebalance that makes the chosen copies active, and then saves and rebuilds the
// other copies of their vbuckets. Without choice.Confirm, it fails with [CodeNotConfirmed], and the
// error says what would happen.
func (c *Client) KeepCopy(ctx context.Context, bucket string, choice cluster.CopyChoice) (Started, error) {
	return call[Started](ctx, c, http.MethodPost, path("/buckets", bucket, "keep-copy"), choice)
}

// PromoteKept makes diverged copies active, and returns them. A copy has diverged if it has changes
// that the active copy lacks, and the janitor keeps such copies for that reason. Unless the request
// sets Confirm, it fails with [CodeNotConfirmed]. The error then says how many changes exist only
// on the diverged copies, and how many only on the current actives.
func (c *Client) PromoteKept(ctx context.Context, bucket string, promotion cluster.KeptPromotion) (cluster.Divergence, error) {
	return call[cluster.Divergence](ctx, c, http.MethodPost, path("/buckets", bucket, "promote-kept"), promotion)
}

// Promote resolves a conflict between the copies of a vbucket, by making the copy on the given node
// the active.
func (c *Client) Promote(ctx context.Context, bucket string, promotion Promotion) (Promotion, error) {
	return call[Promotion](ctx, c, http.MethodPost, path("/buckets", bucket, "promote"), promotion)
}

// Map returns the chain of each vbucket: the names of its nodes, the active first, and an empty
// name for a missing copy.
func (c *Client) Map(ctx context.Context, bucket string) (vbmap.Map, error) {
	return get[vbmap.Map](ctx, c, path("/buckets", bucket, "map"))
}

// Explain says where a vbucket's copies are, why the manager is not repairing or moving it, and how
// to fix that.
func (c *Client) Explain(ctx context.Context, bucket string, vb uint16) (*cluster.Explanation, error) {
	return get[*cluster.Explanation](ctx, c, fmt.Sprintf("%s?vb=%d", path("/buckets", bucket, "explain"), vb))
}

// ExplainKey explains the vbucket of a document.
func (c *Client) ExplainKey(ctx context.Context, bucket, key string) (*cluster.Explanation, error) {
	return get[*cluster.Explanation](ctx, c, path("/buckets", bucket, "explain")+"?key="+url.QueryEscape(key))
}

// Verify compares the replicas of a bucket with their actives.
func (c *Client) Verify(ctx context.Context, bucket string, request cluster.VerifyRequest) (*cluster.VerifyReport, error) {
	query := url.Values{"documents": {strconv.FormatBool(request.Documents)}, "values": {strconv.FormatBool(request.Values)}}
	for _, vb := range request.VBuckets {
		query.Add("vb", strconv.Itoa(int(vb)))
	}
	return get[*cluster.VerifyReport](ctx, c, path("/buckets", bucket, "verify")+"?"+query.Encode())
}
