package planner

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// ChooseFiles decides, for each new copy in the plans, whether it is built by copying the active's
// data file or over DCP. It records the decisions in the plans' fields Files and NoFiles. If a
// precondition for copying the file can't be checked, the copy is built over DCP.
//
// It does nothing unless the bucket is configured to copy files.
func (p *Planner) ChooseFiles(ctx context.Context, bucket string, plans []move.Plan) {
	config, err := p.Creator.Config(ctx, bucket)
	if err == nil && config.Copy != cluster.CopyFiles {
		return
	}
	var others []string
	if err == nil {
		others, err = p.othersWithFiles(ctx, bucket)
	}
	facts := fileFacts{eviction: settings.Eviction(config), unread: err}
	if err == nil && config.Eviction == cluster.FullEviction {
		var nodes []string
		for _, plan := range plans {
			if copies := plan.NewCopies(); len(copies) > 0 {
				nodes = lists.Union(nodes, copies, []string{plan.From})
			}
		}
		facts.has = p.survey(ctx, bucket, nodes)
		facts.support, _ = engineconn.Each(nodes, func(node string) (enginecmd.FileSupport, error) { // errors are part of the answers
			return p.fileSupport(ctx, node, bucket, others), nil
		})
	}
	facts.choose(plans)
}

// othersWithFiles returns the buckets, apart from the given one, that have full eviction, and so
// might download data files to build new copies. It includes any bucket whose settings can't be
// read.
func (p *Planner) othersWithFiles(ctx context.Context, bucket string) ([]string, error) {
	all, err := p.Buckets.Choose(ctx, nil)
	return slices.DeleteFunc(all, func(other string) bool {
		config, err := p.Creator.Config(ctx, other)
		return other == bucket || (err == nil && config.Eviction != cluster.FullEviction)
	}), err
}

// fileSupport asks a node whether it can send and download a bucket's data files, so that new
// copies can be built from them.
//
// The node counts as unable to download while it is downloading for one of the other given buckets.
// The downloads of all buckets share the engine's threads, but each bucket's worker only keeps
// track of its own downloads.
func (p *Planner) fileSupport(ctx context.Context, node, bucket string, others []string) enginecmd.FileSupport {
	support, err := enginecmd.Ask(ctx, p.Send, surveyTimeout, node, bucket, enginecmd.ReadFileSupport{Bucket: true})
	if engineconn.WithoutBucket(err) {
		support, err = enginecmd.Ask(ctx, p.Send, surveyTimeout, node, "", enginecmd.ReadFileSupport{})
	}
	if err != nil {
		return enginecmd.FileSupport{NoFiles: err.Error()}
	}
	for _, other := range others {
		if support != (enginecmd.FileSupport{}) {
			break
		}
		switch running, err := enginecmd.Ask(ctx, p.Send, surveyTimeout, node, other, enginecmd.CountDownloads{}); {
		case running > 0:
			support.NoDownloads = fmt.Sprintf("a download for bucket %q is still running", other)
		case err != nil && !engineconn.WithoutBucket(err):
			support.NoDownloads = err.Error()
		}
	}
	return support
}

// fileFacts are the inputs for deciding which new copies of a bucket are built from files. The maps
// are keyed by node.
type fileFacts struct {
	// unread is the error from reading the list of buckets or their settings, if that has failed.
	unread   error
	eviction cluster.Eviction
	has      map[string]capacity.Node
	support  map[string]enginecmd.FileSupport
}

func (f fileFacts) choose(plans []move.Plan) {
	incoming := map[string]uint64{}
	for _, plan := range plans {
		for _, node := range plan.NewCopies() {
			incoming[node] += f.has[plan.From].Copies[plan.VB].FileBytes
		}
	}
	for i := range plans {
		plan := &plans[i]
		for _, node := range plan.NewCopies() {
			why := f.obstacle(*plan, node, incoming[node])
			if why == "" {
				plan.Files = append(plan.Files, node)
				continue
			}
			if plan.NoFiles == nil {
				plan.NoFiles = map[string]string{}
			}
			plan.NoFiles[node] = why
		}
	}
}

// obstacle returns the reason why a new copy on the given node can't be built from the active's
// data file, and has to be streamed over DCP. It returns "" if the file can be used. The node's
// free disk space is compared with incoming, the total size of all files that it might download.
func (f fileFacts) obstacle(plan move.Plan, node string, incoming uint64) string {
	active, sized := f.has[plan.From].Copies[plan.VB]
	target, answered := f.has[node]
	_, hasCopy := target.Copies[plan.VB]
	switch from, to := f.support[plan.From], f.support[node]; {
	case f.unread != nil:
		return "the settings of the buckets could not be read: " + f.unread.Error()
	case f.eviction != cluster.FullEviction:
		return fmt.Sprintf("the bucket has eviction %s, and files need %s", f.eviction, cluster.FullEviction)
	case from.NoFiles != "":
		return plan.From + ": " + from.NoFiles
	case to != enginecmd.FileSupport{}:
		return node + ": " + cmp.Or(to.NoFiles, to.NoDownloads)
	case !sized:
		return plan.From + " has not reported the size of the file"
	case !answered:
		return node + " has not reported its copies"
	case hasCopy:
		return node + " still has an earlier copy of the vbucket"
	case target.Usage.Disk.Free == nil: // a disk that fills up during a download crashes the engine
		return "the free disk space of " + node +
			" is unknown: give it an agent with a daemon section, or set nodes[].disk in the configuration"
	case *target.Usage.Disk.Free/2 < incoming:
		return "the new copies would take more than half of the free disk space of " + node
	case active.Items == 0:
		return "the vbucket is empty"
	case active.FileBytes > move.MaxFileBytes:
		return fmt.Sprintf("the file is larger than %d MiB", move.MaxFileBytes>>20)
	case node == plan.To && 4*(active.Items-min(active.NonResident, active.Items)) > active.Items:
		// A copy that is built from a file starts with nothing in memory. This one will serve
		// clients, so the documents that are resident now would have to be read back from disk.
		// With so many of them, it is cheaper to build the copy over DCP.
		return "the copy will be active, and more than a quarter of the documents are in memory"
	}
	return ""
}
