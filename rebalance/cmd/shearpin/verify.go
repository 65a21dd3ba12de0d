package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
)

// verifyCommand compares replicas with their actives. Its exit status is 0 only if all are equal.
type verifyCommand struct {
	managerFlags

	Bucket    string `arg:"" help:"The bucket."`
	Documents bool   `help:"Also compare the keys and metadata of all documents. The nodes read all copies, from memory where they can."`
	Values    bool   `help:"Like --documents, but also compare the values. The nodes send every value over the network."`
	VBuckets  string `name:"vbuckets" placeholder:"RANGES" help:"Compare only these vbuckets, such as 0-99,512."`
	request   rebalance.VerifyRequest
}

func (c *verifyCommand) validate() (err error) {
	c.request = rebalance.VerifyRequest{Documents: c.Documents, Values: c.Values}
	if c.VBuckets != "" {
		c.request.VBuckets, err = parseVBuckets(c.VBuckets)
	}
	return cmp.Or(err, c.managerFlags.validate())
}

// parseVBuckets reads the value of --vbuckets.
func parseVBuckets(ranges string) (vbs []uint16, err error) {
	for part := range strings.SplitSeq(ranges, ",") {
		from, to, isRange := strings.Cut(part, "-")
		first, err := strconv.ParseUint(strings.TrimSpace(from), 10, 16)
		last := first
		if isRange && err == nil {
			last, err = strconv.ParseUint(strings.TrimSpace(to), 10, 16)
		}
		if err != nil || last < first {
			return nil, badFlag("--vbuckets", ranges, "must be numbers and ranges such as 0-99,512")
		}
		for vb := first; vb <= last; vb++ {
			vbs = append(vbs, uint16(vb))
		}
	}
	return vbs, nil
}

func (c *verifyCommand) run(s streams) int {
	if !c.JSON {
		defer time.AfterFunc(quietPeriod, func() { fmt.Fprintf(s.err, "comparing the copies of %s\n", c.Bucket) }).Stop()
	}
	report, status := query(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.VerifyReport, error) {
		return c.verify(ctx, api)
	}, func(screen *console.Console, report *rebalance.VerifyReport) { screen.Verified(*report) })
	if status == exitComplete && !report.Equal {
		return exitFailed
	}
	return status
}

// verifyAtOnce is the most vbuckets that the command names in one request when it continues a
// comparison that timed out. The list has to fit into the request's URL.
const verifyAtOnce = 1024

// verify compares the replicas. If the manager runs out of time, verify sends follow-up requests
// for the remaining vbuckets, as long as each request makes progress.
func (c *verifyCommand) verify(ctx context.Context, api *client.Client) (*rebalance.VerifyReport, error) {
	report, err := api.Verify(ctx, c.Bucket, c.request)
	if err != nil || report.Ended.Sub(report.Started) < client.Longest/2 {
		return report, err
	}
	for request := c.request; ; {
		before := notCompared(report)
		if len(before) == 0 {
			return report, nil
		}
		request.VBuckets = slices.Compact(slices.Clone(before[:min(len(before), verifyAtOnce)]))
		more, err := api.Verify(ctx, c.Bucket, request)
		if err != nil {
			return nil, err
		}
		report.Differences = slices.DeleteFunc(report.Differences, func(d rebalance.ReplicaDifference) bool {
			return slices.Contains(request.VBuckets, d.VB)
		})
		report.Differences = append(report.Differences, more.Differences...)
		slices.SortStableFunc(report.Differences, func(a, b rebalance.ReplicaDifference) int { return cmp.Compare(a.VB, b.VB) })
		report.EqualReplicas, report.Equal = max(0, report.Replicas-len(report.Differences)), len(report.Differences) == 0
		report.DocumentsRead, report.Ended = report.DocumentsRead+more.DocumentsRead, more.Ended
		if len(notCompared(report)) >= len(before) {
			return report, nil
		}
	}
}

// notCompared returns the vbucket of each replica that was not compared, in order.
func notCompared(report *rebalance.VerifyReport) (vbs []uint16) {
	for _, d := range report.Differences {
		if d.Kind == rebalance.NotCompared {
			vbs = append(vbs, d.VB)
		}
	}
	return vbs
}
