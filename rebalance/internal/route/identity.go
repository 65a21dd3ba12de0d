package route

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// An address proves nothing: a seed may have left the cluster and joined another, which has the
// same login and a bucket of the same name. So the seeds have to agree at the start, and from then
// on the client only takes maps that are [Map.isRelated] to its own. The exception is a cluster
// that has started over with a new store, and so with a new UUID. Only the nodes of the old map can
// confirm that.

// bootstrap asks all seeds, and keeps the newest of their maps. failed has the errors of the seeds
// that have sent none, and hopeless means that all of them are permanent. err means that they
// disagree.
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
	timeout := min(fetchLimit, time.Until(deadline)/2).Round(time.Millisecond) // a silent seed must not use up the request's time
	answers := c.survey(ctx, timeout, c.opts.Seeds, func(answer) {})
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
	hopeless = !slices.ContainsFunc(answers, func(a answer) bool { return !isPermanent(a.err) })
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

// Disagreement lists the seeds by the UUIDs that they have reported. It returns "" if they agree.
// Empty UUIDs don't count.
func Disagreement(seeds, uuids []string) string {
	var groups []string
	for i, uuid := range uuids {
		if uuid == "" || slices.Index(uuids, uuid) < i {
			continue
		}
		var same []string
		for j, seed := range seeds {
			if uuids[j] == uuid {
				same = append(same, seed)
			}
		}
		groups = append(groups, fmt.Sprintf("UUID %q on %s", uuid, strings.Join(same, ", ")))
	}
	if len(groups) < 2 {
		return ""
	}
	return strings.Join(groups, "; ")
}

// surveyInterval is the least time between the beginnings of two surveys, because every request to
// the node in dispute asks for one.
const surveyInterval = time.Second

// resolveDispute does nothing unless a node of the map has sent a map of another bucket. Then it
// asks all nodes, and switches to that bucket if most nodes of the map have it, and none has the
// old one.
func (c *Client) resolveDispute(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < fetchLimit {
		return // nodes would have too little time to answer, so leave it to the next poll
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
	answers = slices.DeleteFunc(answers, func(a answer) bool { return a.err != nil || !slices.Contains(old.addrs, a.addr) })
	if slices.ContainsFunc(answers, func(a answer) bool { return a.m.isRelated(old) }) {
		return
	}
	for _, a := range answers {
		votes := 0
		for _, other := range answers {
			if other.m.uuid == a.m.uuid {
				votes++
			}
		}
		if 2*votes > len(old.Addrs()) {
			c.newest, c.raw = a.m, a.raw
			return
		}
	}
}
