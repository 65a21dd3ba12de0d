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

// askListedNodes is called when a seed has refused the bucket, which may only mean that the seed
// has restarted. It gets the list of the cluster's nodes from that seed, and asks those nodes for
// the map.
//
// It reports whether the refusal is final. That is the case if the seed refuses the list too, or if
// the listed nodes are known to admit clients, and they all fail permanently.
func (c *Client) askListedNodes(ctx context.Context, timeout time.Duration, seed string) (isFinal bool) {
	list, err := c.nodeList(ctx, timeout, seed)
	if err != nil {
		// Other errors aren't final: a node that has just started has no list yet.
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
