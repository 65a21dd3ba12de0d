package collect

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
)

// Node is a node that is asked for statistics.
type Node struct {
	Name string
	// Buckets lists the node's buckets. Stats reads a group of statistics for one bucket.
	Buckets func(ctx context.Context) ([]string, error)
	Stats   func(ctx context.Context, bucket, group string, each func(key, value string)) error
}

// Direct returns a node that is queried directly, without a manager.
func Direct(endpoint kv.Endpoint) Node {
	return Node{
		Name: endpoint.Node,
		Buckets: func(ctx context.Context) ([]string, error) {
			client, err := kv.Connect(ctx, endpoint, "")
			if err != nil {
				return nil, err
			}
			defer func() { _ = client.Close() }()
			return client.Buckets(ctx)
		},
		Stats: func(ctx context.Context, bucket, group string, each func(key, value string)) error {
			client, err := kv.Connect(ctx, endpoint, bucket)
			if err != nil {
				return err
			}
			defer func() { _ = client.Close() }()
			return client.Stats(ctx, group, each)
		},
	}
}

// groups are the statistics groups that are collected. None of them contains document keys,
// document values or passwords.
var groups = []string{"", "vbucket-details", "dcp", "warmup", "diskinfo"}

// nodeTimeout limits the time spent querying one node. It is shorter than the overall timeout for
// all nodes, so that the other nodes' results are still written if one node hangs.
const nodeTimeout = 8 * time.Second

// stats is one line of the output of [Nodes].
type stats struct {
	Node   string            `json:"node"`
	Bucket string            `json:"bucket"`
	Group  string            `json:"group"`
	Stats  map[string]string `json:"stats,omitempty"`
	Error  string            `json:"error,omitempty"`
}

// Nodes writes the statistics of all nodes, one JSON object per line. Nodes are queried
// concurrently, so a node that hangs doesn't delay the others. The error names the nodes that did
// not answer.
func Nodes(ctx context.Context, nodes []Node, w io.Writer) error {
	texts, errs := make([]bytes.Buffer, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			ctx, cancel := context.WithTimeoutCause(ctx, nodeTimeout, fmt.Errorf("no answer within %v", nodeTimeout))
			defer cancel()
			errs[i] = node.write(ctx, partSize/len(nodes), &texts[i])
		})
	}
	all.Wait()
	for i := range texts {
		if _, err := w.Write(texts[i].Bytes()); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

// write writes the node's statistics, up to size bytes.
func (n Node) write(ctx context.Context, size int, w *bytes.Buffer) error {
	buckets, err := n.Buckets(ctx)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.Name, err)
	}
	var unanswered error
	for _, bucket := range buckets {
		for _, group := range groups {
			line := stats{Node: n.Name, Bucket: bucket, Group: group, Stats: map[string]string{}}
			err := n.Stats(ctx, bucket, group, func(key, value string) { line.Stats[key] = value })
			if err != nil {
				line.Error = err.Error()
			}
			text, err := json.Marshal(line)
			if err != nil {
				return err
			}
			if w.Len()+len(text) > size {
				return fmt.Errorf("node %s: cut off after %d bytes", n.Name, w.Len())
			}
			w.Write(append(text, '\n'))
			if ctx.Err() != nil {
				return fmt.Errorf("node %s: %w", n.Name, context.Cause(ctx))
			}
			if group == "" && line.Error != "" { // every engine has the default group, so the others would fail too
				prefix := "node " + n.Name
				unanswered = errors.New(prefix + ": " + strings.TrimPrefix(line.Error, prefix+" "))
				break
			}
		}
	}
	return unanswered
}
