package route

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file keeps the client from switching to another bucket of the same name by mistake. An
// address and a name don't identify a bucket: a seed node may have left the cluster and joined
// another one, with the same credentials and bucket name.
//
// So at the start, all seeds must agree on the bucket. From then on, the client only accepts maps
// with the same bucket UUID or cluster UUID: see [Map.isRelated]. But both UUIDs change if a
// cluster starts over with a new store. The client only accepts such a change if the nodes in its
// old map confirm it.

// bootstrap gets the client's first map. It asks all seeds, and keeps the newest of their maps.
//
// The result failed has the errors of the seeds that sent no map. The result hopeless means that
// every seed has failed permanently, so that trying again is pointless. The error is only set if
// the seeds have different buckets.
func (c *Client) bootstrap(ctx context.Context) (failed []error, hopeless bool, err error) {
	select {
	case c.fetching <- struct{}{}:
		defer func() { <-c.fetching }()
	case <-ctx.Done():
		return nil, false, nil
	}
	if c.hasNewer(nil) {
		return nil, false, nil
	}
	deadline, _ := ctx.Deadline()
	// A silent seed must not use up all the time of the request that is waiting for the map.
	timeout := min(fetchTimeout, time.Until(deadline)/2).Round(time.Millisecond)
	answers := c.survey(ctx, timeout, c.opts.Seeds, func(mapAnswer) {})
	var first *Map
	uuids, related := make([]string, len(answers)), true
	for i, a := range answers {
		if a.err != nil {
			failed = append(failed, a.err)
			continue
		}
		first = cmp.Or(first, a.m)
		uuids[i], related = a.m.uuid, related && a.m.isRelated(first)
	}
	if !related {
		return nil, false, fmt.Errorf("the seeds have different buckets named %q: %s; leave out those of the other cluster",
			c.opts.Bucket, Disagreement(c.opts.Seeds, uuids))
	}
	for _, a := range answers {
		c.adoptAnswer(a)
	}
	hopeless = !slices.ContainsFunc(answers, func(a mapAnswer) bool { return !isPermanent(a.err) })
	for _, a := range answers {
		if IsBucketRefused(a.err) && !c.hasNewer(nil) {
			if c.askListedNodes(ctx, timeout, a.addr) {
				break
			}
			hopeless = false
		}
	}
	return failed, hopeless, nil
}

// Disagreement returns a text that says which seeds have reported which UUID, or "" if they all
// agree. uuids has one entry for each seed. An empty entry means that the seed didn't answer, and
// is ignored.
func Disagreement(seeds, uuids []string) string {
	var groups []string
	byUUID := groupBy(uuids, func(uuid string) string { return uuid })
	for i, uuid := range uuids {
		if same := byUUID[uuid]; uuid != "" && same[0] == i {
			groups = append(groups, fmt.Sprintf("UUID %q on %s", uuid, strings.Join(pick(seeds, same), ", ")))
		}
	}
	if len(groups) < 2 {
		return ""
	}
	return strings.Join(groups, "; ")
}

// surveyInterval is the minimum time between two attempts of [Client.resolveDispute] to ask all
// nodes which bucket they have. Without it, every request to a node that has a different bucket of
// the same name would trigger another attempt.
const surveyInterval = time.Second

// resolveDispute handles the case that a node in the client's map has reported an unrelated bucket
// of the same name: see [Map.isRelated]. It does nothing unless that has happened.
//
// It asks all nodes for their maps. Only the nodes in the client's current map get a vote. The
// client switches if a majority of them have the same new bucket, and none of them reports a map
// that is related to the current one.
func (c *Client) resolveDispute(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < fetchTimeout {
		// ctx ends too soon for the nodes to answer. [Client.poll] calls this method periodically,
		// and will resolve the dispute later.
		return
	}
	c.mu.Lock()
	due, old := c.disputed && !time.Now().Before(c.nextSurvey), c.newest
	if due {
		c.disputed, c.nextSurvey = false, time.Now().Add(surveyInterval)
	}
	c.mu.Unlock()
	if !due {
		return
	}
	answers := c.ask(ctx, c.candidateNodes(old))
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.newest != old || ctx.Err() != nil {
		return
	}
	answers = slices.DeleteFunc(answers, func(a mapAnswer) bool { return a.err != nil || !slices.Contains(old.addrs, a.addr) })
	if slices.ContainsFunc(answers, func(a mapAnswer) bool { return a.m.isRelated(old) }) {
		return
	}
	for _, votes := range groupBy(answers, func(a mapAnswer) string { return a.m.uuid }) {
		if 2*len(votes) > len(old.Addrs()) {
			c.setMap(answers[votes[0]].m, answers[votes[0]].raw)
		}
	}
}
