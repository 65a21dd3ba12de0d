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
// Either the user has no role for the bucket, or the node has restarted and isn't admitted yet.
// Engines give the same response in both cases.
func IsBucketRefused(err error) bool {
	failed, ok := errors.AsType[*kv.ConnectError](err)
	return ok && failed.Step == kv.StepSelectBucket && errors.Is(failed, mcbp.StatusNoAccess)
}

// isPermanent reports whether a node's failure lasts until somebody fixes its cause.
func isPermanent(err error) bool { return errors.As(err, new(*kv.ConnectError)) && !kv.MayReturn(err) }

// askListedNodes fetches the map from the nodes that a seed lists, after the seed has refused the
// bucket. It reports whether the refusal is final, because admitted nodes refuse the bucket too.
func (c *Client) askListedNodes(ctx context.Context, timeout time.Duration, seed string) (isFinal bool) {
	list, err := c.nodeList(ctx, timeout, seed)
	if err != nil {
		return errors.Is(err, mcbp.StatusNoAccess) // a node that has just started has no list yet
	}
	addrs, _ := c.opts.addrs(&list, seed, nil)
	addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == "" })
	answers := c.survey(ctx, timeout, addrs, c.adoptAnswer)
	return !list.Partial && len(answers) > 0 && !slices.ContainsFunc(answers, func(a mapAnswer) bool { return !isPermanent(a.err) })
}

// nodeList returns the configuration that the node at addr serves to clients that haven't selected
// a bucket.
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
