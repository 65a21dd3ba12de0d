package route

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// IsBucketRefused reports whether err means that a node didn't let the user select the bucket.
// Either the user has no role for the bucket, or the node has restarted and its manager hasn't
// admitted clients yet. Engines give the same response in both cases.
func IsBucketRefused(err error) bool {
	failed, ok := errors.AsType[*kv.ConnectError](err)
	return ok && failed.Step == kv.StepSelectBucket && errors.Is(failed, mcbp.StatusNoAccess)
}

// isPermanent reports whether err is a failure to connect that retrying won't cure, such as a wrong
// password.
func isPermanent(err error) bool { return errors.As(err, new(*kv.ConnectError)) && !kv.MayReturn(err) }

// askListedNodes tries to get the map from other nodes after a seed has refused access to the
// bucket. The user may lack the permission, but it is also possible that the seed has just
// restarted, and isn't serving clients yet. The seed itself supplies the list of nodes to ask.
//
// The result is true if retrying is pointless. That is so in two cases:
//   - The seed refuses access to the list of nodes too.
//   - The list says that all its nodes are serving clients, and yet each of them fails with a
//     permanent error.
func (c *Client) askListedNodes(ctx context.Context, timeout time.Duration, seed string) (isFinal bool) {
	list, err := c.nodeList(ctx, timeout, seed)
	if err != nil {
		// Only a denial of access is final. Any other error may go away: for example, a node that
		// has just started has no list of nodes yet.
		return errors.Is(err, mcbp.StatusNoAccess)
	}
	addrs, _ := c.opts.addrs(&list, seed, nil)
	addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == "" })
	answers := c.survey(ctx, timeout, addrs, c.adoptAnswer)
	return !list.Partial && len(answers) > 0 && !slices.ContainsFunc(answers, func(a mapAnswer) bool { return !isPermanent(a.err) })
}

// nodeList returns the configuration that the node at addr serves to clients that haven't selected
// a bucket. It lists the cluster's nodes, and has no vbucket map.
func (c *Client) nodeList(ctx context.Context, timeout time.Duration, addr string) (list clusterConfig, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	node, err := kv.Connect(ctx, c.Endpoint(addr), "")
	if err != nil {
		return list, err
	}
	defer node.Close()
	text, err := node.ClusterConfig(ctx)
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	return list, err
}
