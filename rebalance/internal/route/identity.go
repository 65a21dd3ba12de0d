package route

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// An address doesn't identify a bucket: a seed may have left the cluster and joined another one
// with the same credentials and a bucket of the same name. So the seeds have to agree at the start,
// and from then on the client only accepts maps that are related to its own (see [Map.isRelated]).
// The exception is a cluster that has started over with a new store, and therefore a new UUID. Only
// the nodes of the old map can confirm that this has happened.

// bootstrap asks all seeds for their maps, and keeps the newest. failed holds the errors of the
// seeds that sent no map, and hopeless means that all of these errors are permanent. err is non-nil
// if the seeds have different buckets.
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
	timeout := min(fetchTimeout, time.Until(deadline)/2).Round(time.Millisecond) // a silent seed must not use up the request's time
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

// Disagreement describes which of seeds have reported which of uuids. It returns "" if all seeds
// agree. Empty UUIDs are ignored.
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

// surveyInterval is the minimum time between the starts of two surveys. Without it, every request
// to the disputed node would trigger a survey.
const surveyInterval = time.Second

// resolveDispute does nothing unless one of the map's nodes has sent the map of a different bucket.
// In that case it asks all nodes, and switches to the new bucket if a majority of the map's nodes
// have it, and none still has the old bucket.
func (c *Client) resolveDispute(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < fetchTimeout {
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
