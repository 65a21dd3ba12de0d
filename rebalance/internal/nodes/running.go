package nodes

import (
	"context"
	"fmt"
	"path"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
)

// Running has the settings with which a bucket runs on an engine. Those that the engine doesn't report are zero.
type Running struct {
	// Path is the directory with the bucket's files: that of its settings, followed by its name.
	Path     string
	Quota    int64
	Eviction cluster.Eviction
}

// RunningOn asks a node for the settings of a bucket.
func RunningOn(ctx context.Context, send enginecmd.Send, limit time.Duration, node, bucket string) (is Running, err error) {
	stats, err := enginecmd.Ask(ctx, send, limit, node, bucket, enginecmd.ReadStats{Group: "config"})
	for _, stat := range stats {
		switch key, value := stat[0], stat[1]; key {
		case "ep_dbname":
			is.Path = value
		case "ep_max_size":
			is.Quota, _ = strconv.ParseInt(value, 10, 64)
		case "ep_item_eviction_policy":
			is.Eviction = cluster.Eviction(value)
		}
	}
	if engineconn.NotOffered(err) {
		err = nil
	}
	return is, err
}

// Paths tracks where the engines that are connected have their buckets. A restarted engine gets the directory from the store, and if that is
// another one, it finds none of its documents.
type Paths struct{ known sync.Map }

// note records a [Running].Path; "" means that it is not known.
func (p *Paths) note(at bucketOn, path string) {
	if path == "" {
		p.known.Delete(at)
	} else {
		p.known.Store(at, path)
	}
}

// Misplaced says which servers have a bucket in another directory than its stored settings name, and what to do.
func (p *Paths) Misplaced(config cluster.BucketConfig, servers []string) (problems []string) {
	stored, byPath := config.Directory+"/"+config.Name, map[string][]string{}
	for _, node := range servers {
		if is, known := p.known.Load(bucketOn{config.Name, node}); known && path.Clean(is.(string)) != path.Clean(stored) {
			byPath[is.(string)] = append(byPath[is.(string)], node)
		}
	}
	for _, is := range lists.SortedKeys(byPath) {
		problems = append(problems, fmt.Sprintf("the files on %s are in %q, but a restarted engine would look in %q, as the store says. %v",
			strings.Join(byPath[is], ", "), is, stored, advice.OtherDirectory(config.Name)))
	}
	return problems
}
