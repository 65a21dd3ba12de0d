package catalog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The cluster document describes the cluster as a whole. Above all, it has the members, and any
// failover that is not complete. Both are in one document so that they are written together: a
// member is never marked as failed over without the record from which the next manager can complete
// the failover.

const clusterSchema = 1

// ClusterDocument is the stored record of the cluster as a whole. It is only changed by
// [Members.Change].
//
// # After a restore
//
// If the store is replaced with an older copy, [ClusterDocument.AfterRestore] drops the fields that
// would do harm:
//
//   - Failover may have ended long ago. Resuming it would fail over a node that has returned,
//     perhaps with consent to a loss. Its nodes stay failed over until they are added back.
//   - Discarded and each member's DiscardDiverged were consent to delete the copies of that time,
//     not those that have diverged since.
//   - Fences may promise more than the agents do by now. They confirm their fences again.
//   - Each member's Drained may be from an earlier failover than the member's last.
//   - Restoring and RestoreBegan would advise and allow restoring a backup into buckets that are in
//     use by now.
//
// The other fields are kept. [Healing] has a list of its own, and Schema doesn't change.
//
//   - Members may have been failed over or added back since. The manager finds that out when it
//     adopts the nodes' newer map, but it refuses a map with an unknown address. A member whose
//     address has changed doesn't answer. A restored bucket then stays held, which means that the
//     manager doesn't change it, until an operator corrects the address.
//   - Configured is as old as Members, so later changes of the configuration are applied again.
//   - Rejoining only makes the removal of a node look for changes to save.
//   - Moved only gives the maps another revision.
//   - FormerEngines may have an address that is in use again. But an engine is only demoted in a
//     bucket that isn't held, and only if no member has its address or its identity.
//   - FormerAgents may have an agent that its node uses again. Dismissing it only ends the
//     replications into that node, until an operator has corrected the member.
//   - OldStreams only ends some streams once more, and the janitor opens them again.
//   - Throttle is a setting, and goes back to its earlier value.
//   - Saved and Deleted only say where files are. Later files stay, but are no longer listed.
//   - Backups only makes the last backups look older than they are.
//   - RollingRestart and Replacement may have ended. No machine then gets permission to reboot, and
//     the status says why, until an operator finishes them again. They are kept because they may
//     also still be under way: when a lost manager's machine is replaced, its store is restored in
//     the middle of that replacement.
type ClusterDocument struct {
	Schema  int              `json:"schema"`
	Members []cluster.Member `json:"members"`
	// Failover records a failover that has begun but not finished, so that the next manager can
	// resume it. It is nil if there is none.
	Failover *Failover `json:"failover,omitempty"`
	// Configured lists the nodes of the most recent configuration that listed any nodes.
	Configured []cluster.Node `json:"configured,omitempty"`
	// Moved lists the members whose new addresses or groups have not been published yet.
	Moved []string `json:"moved,omitempty"`
	// Discarded tracks where an operator's permission to delete a member's diverged copies has been
	// used up. The permission is given for all buckets, but can only be used once in each. An entry
	// names a member and a bucket in which it has been used. When the permission ends altogether,
	// the member's entries are removed.
	Discarded []discarded `json:"discarded,omitempty"`
	// Rejoining lists the buckets in which a member that an operator has added back may still have
	// diverged copies from before its failover. A rebalance that includes the member ends the
	// entry.
	Rejoining []rejoining `json:"rejoining,omitempty"`
	// FormerAgents lists the agents that have not been notified yet that their node no longer uses
	// them.
	FormerAgents []FormerAgent `json:"former_agents,omitempty"`
	// FormerEngines lists the engines at the nodes' old addresses, which may still serve clients.
	// OldStreams lists, by bucket, the replication streams that may still run from those engines.
	// Over such a stream, a replica could still acknowledge an old engine's writes.
	FormerEngines []FormerEngine        `json:"former_engines,omitempty"`
	OldStreams    map[string]OldStreams `json:"old_streams,omitempty"`
	// Throttle is nil unless a command has set one.
	Throttle *StoredThrottle `json:"throttle,omitempty"`
	Healing  Healing         `json:"healing,omitzero"`
	// Saved says where diverged changes were saved recently, newest first.
	Saved []cluster.SavedChanges `json:"saved,omitempty"`
	// Deleted says where the keys of deleted unreadable documents were saved recently.
	Deleted []cluster.DeletedDocuments `json:"deleted_documents,omitempty"`
	// Backups are keyed by bucket UUID, because the backups of a deleted bucket don't cover a new
	// one with its name.
	Backups map[string]cluster.BackupStatus `json:"backups,omitempty"`
	// Restoring marks an unfinished restore, which began at RestoreBegan.
	Restoring      cluster.Restoring      `json:"restoring,omitzero"`
	RestoreBegan   time.Time              `json:"restore_began,omitzero"`
	RollingRestart cluster.RollingRestart `json:"rolling_restart,omitzero"`
	Replacement    cluster.Replacement    `json:"replacement,omitzero"`
	// Fences has an entry for each member: see package fence. It is nil if the last leader had
	// release 1.4, which drops this field.
	Fences map[string]Fence `json:"fences,omitempty"`
}

// AfterRestore clears the fields that are unsafe to act on after the store has been restored from a
// backup. For example, resuming an old failover could take out a node that has since recovered.
func (d *ClusterDocument) AfterRestore() {
	d.Failover = nil
	d.Healing.Leaving = Leaving{}
	d.Restoring, d.RestoreBegan = cluster.Restoring{}, time.Time{}
	for i := range d.Members {
		d.Discard(i, false)
		d.Members[i].Drained = false
	}
	if d.Fences != nil { // the agents may have had other orders since
		d.Fences = maps.Clone(d.Fences)
		for node := range d.Fences {
			d.Fences[node] = Fence{}
		}
	}
}

// discarded records that a rebalance of a bucket has used up an operator's permission to delete a
// member's diverged copies, so the permission no longer applies to that bucket. See
// [ClusterDocument].Discarded.
type discarded struct {
	Bucket string `json:"bucket"`
	Node   string `json:"node"`
}

// SetNode changes a member, and records whether an address or its group has changed.
func (d *ClusterDocument) SetNode(i int, node cluster.Node) {
	if d.Members[i].Addr != node.Addr || d.Members[i].External != node.External || d.Members[i].Group != node.Group {
		d.Moved = lists.Union(d.Moved, []string{node.Name})
	}
	d.SetAgent(node.Name, d.Members[i].Agent, node.Agent)
	d.Members[i].Node = node
}

// Diff finds the changes that the configuration calls for. It returns the configured nodes that
// aren't members yet, and those whose settings differ from the member's.
//
// A member can be changed both in the configuration and by a command, and the later change wins. So
// if a node's configuration is the same as last time, Diff assumes that a command has caused the
// difference, and doesn't report it. A node that a command has removed is an exception: it is
// reported as missing, unless keepRemoved is set.
func (d *ClusterDocument) Diff(configured []cluster.Node, keepRemoved bool) (missing, changed []cluster.Node) {
	for _, node := range configured {
		i, asBefore := d.index(node.Name), slices.Contains(d.Configured, node)
		switch {
		case i < 0 && !(asBefore && keepRemoved):
			missing = append(missing, node)
		case i >= 0 && d.Members[i].Node != node && !asBefore:
			changed = append(changed, node)
		}
	}
	return missing, changed
}

func (d *ClusterDocument) index(name string) int {
	return slices.IndexFunc(d.Members, func(m cluster.Member) bool { return m.Name == name })
}

// Known returns the index of a member, or an error if there is no such member.
func (d *ClusterDocument) Known(name string) (int, error) {
	i := d.index(name)
	if i < 0 {
		return i, fmt.Errorf("%w %q", cluster.ErrUnknownNode, name)
	}
	return i, nil
}

func (d *ClusterDocument) clone() *ClusterDocument {
	copied := *d
	copied.Members = slices.Clone(d.Members)
	if d.Failover != nil {
		failover := *d.Failover
		failover.Nodes = slices.Clone(failover.Nodes)
		copied.Failover = &failover
	}
	return &copied
}

// checkSchema fails if a later release has written the document. It gives a new document its
// schema.
func (d *ClusterDocument) checkSchema() error {
	if d.Schema = cmp.Or(d.Schema, clusterSchema); d.Schema != clusterSchema {
		return &store.SchemaError{Key: record.Cluster.String(), Found: d.Schema}
	}
	return nil
}

// Read returns the cluster document and its revision. If the store has no such document, it returns
// an empty one and revision 0.
func (ms *Members) Read(ctx context.Context) (*ClusterDocument, uint64, error) {
	doc, revision, err := record.At[ClusterDocument](ms.store, record.Cluster).Read(ctx)
	if err == nil {
		err = doc.checkSchema()
	}
	return &doc, revision, err
}

// Change edits the stored cluster document, and updates ms to match. After a concurrent change,
// edit is called again with the newer document. If edit fails, nothing changes.
func (ms *Members) Change(ctx context.Context, edit func(doc *ClusterDocument) error) error {
	stored := record.At[ClusterDocument](ms.store, record.Cluster)
	doc, revision, err := stored.Update(ctx, func(doc *ClusterDocument, revision uint64) (record.Outcome, error) {
		if err := doc.checkSchema(); err != nil {
			return record.Leave, err
		}
		before := doc.clone()
		if err := edit(doc); err != nil {
			return record.Leave, err
		}
		for i, member := range doc.Members { // however a member returns, it gets new writes
			doc.Members[i].Drained = member.Drained && member.Membership == cluster.FailedOver
		}
		doc.retireBackups(before.Members)
		if revision != 0 && reflect.DeepEqual(before, doc) {
			return record.Leave, nil
		}
		return record.Put, nil
	})
	if err == nil {
		ms.Follow(&doc, revision)
	}
	return err
}

// StoredThrottle is a throttle that a command has set. The field Instead has the configured
// throttle that the command has overridden. Each of the command's limits only applies for as long
// as the configured limit is still as in Instead: a later change of the configuration wins.
type StoredThrottle struct {
	cluster.Throttle

	Instead cluster.Throttle `json:"instead"`
}

// These constants limit the age and number of the entries in [ClusterDocument].Saved and
// [ClusterDocument].Deleted. Each entry points to files on a node's machine, which stay when the
// entry is dropped.
const (
	savedRetention = 7 * 24 * time.Hour
	maxSaved       = 100
	maxDeleted     = 20
)

// RecentlySaved returns the entries of Saved that are recent enough to show.
func (d *ClusterDocument) RecentlySaved(now time.Time) []cluster.SavedChanges {
	return slices.DeleteFunc(slices.Clone(d.Saved), func(s cluster.SavedChanges) bool { return now.Sub(s.At) > savedRetention })
}

// RecentlyDeleted returns the entries of Deleted that are recent enough to show.
func (d *ClusterDocument) RecentlyDeleted(now time.Time) []cluster.DeletedDocuments {
	return slices.DeleteFunc(slices.Clone(d.Deleted), func(s cluster.DeletedDocuments) bool { return now.Sub(s.At) > savedRetention })
}

// RecordDeleted records that some documents were deleted, and which file lists their keys.
//
// The record also points to recently saved whole copies that may still contain the documents. To
// find those, it needs holders: the other nodes that had copies of the documents' vbuckets.
func (ms *Members) RecordDeleted(ctx context.Context, holders []string, deleted cluster.DeletedDocuments) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		deleted.Copies = slices.DeleteFunc(doc.RecentlySaved(deleted.At), func(s cluster.SavedChanges) bool {
			return !s.Whole || s.Bucket != deleted.Bucket || !slices.Contains(holders, s.Node)
		})
		doc.Deleted = slices.Insert(doc.RecentlyDeleted(deleted.At), 0, deleted)
		doc.Deleted = doc.Deleted[:min(len(doc.Deleted), maxDeleted)]
		return nil
	})
}

// RecordSaved records where diverged changes were saved.
func (ms *Members) RecordSaved(ctx context.Context, saved cluster.SavedChanges) error {
	return ms.Change(ctx, func(doc *ClusterDocument) error {
		doc.Saved = slices.Insert(doc.RecentlySaved(saved.At), 0, saved)
		doc.Saved = doc.Saved[:min(len(doc.Saved), maxSaved)]
		return nil
	})
}
