package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/demo"
)

// explainCommand explains one vbucket.
type explainCommand struct {
	managerFlags

	Bucket string  `arg:"" help:"The bucket."`
	VB     *uint16 `arg:"" optional:"" name:"vbucket" help:"The vbucket."`
	Key    *string `placeholder:"KEY" help:"Explain the vbucket that this document key belongs to."`
}

func (c *explainCommand) validate() error {
	if (c.VB == nil) == (c.Key == nil) {
		return &demo.FlagError{Flag: "explain", Value: c.Bucket, Why: "needs a vbucket number, or --key with a document key"}
	}
	return c.managerFlags.validate()
}

func (c *explainCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (*rebalance.Explanation, error) {
		if c.Key != nil {
			return api.ExplainKey(ctx, c.Bucket, *c.Key)
		}
		return api.Explain(ctx, c.Bucket, *c.VB)
	}, func(screen *console.Console, e *rebalance.Explanation) { screen.Explanation(*e) })
}

// verifyCommand compares replicas with their actives. Its exit status is 0 only if all are equal.
type verifyCommand struct {
	managerFlags

	Bucket    string `arg:"" help:"The bucket."`
	Documents bool   `help:"Also compare the keys and metadata of all documents. The nodes read all copies from disk."`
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
			return nil, &demo.FlagError{Flag: "--vbuckets", Value: ranges, Why: "must be numbers and ranges such as 0-99,512"}
		}
		for vb := first; vb <= last; vb++ {
			vbs = append(vbs, uint16(vb))
		}
	}
	return vbs, nil
}

func (c *verifyCommand) run(_ []string, s streams) int {
	var report *rebalance.VerifyReport
	if !c.JSON {
		defer time.AfterFunc(silentFor, func() { fmt.Fprintf(s.err, "comparing the copies of %s\n", c.Bucket) }).Stop()
	}
	status := call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (_ *rebalance.VerifyReport, err error) {
		report, err = api.Verify(ctx, c.Bucket, c.request)
		return report, err
	}, func(screen *console.Console, report *rebalance.VerifyReport) { screen.Verified(*report) })
	if status == exitComplete && !report.Equal {
		return exitFailed
	}
	return status
}
