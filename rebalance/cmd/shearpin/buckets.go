package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
)

// bucketsEditCommand changes the settings of a bucket.
type bucketsEditCommand struct {
	managerFlags

	Name       string            `arg:"" help:"The bucket."`
	Replicas   *int              `help:"Number of replicas, 0 to 3. The next rebalance builds or deletes copies."`
	Quota      *config.Quota     `placeholder:"SIZE" help:"Memory quota per node, such as 512MiB or 2GiB."`
	Compaction *compactionChoice `placeholder:"PERCENT" help:"Compact a file when this percentage of it is unused. Use off to disable compaction, or default for the cluster's setting."`

	Copy *rebalance.CopyMethod `placeholder:"METHOD" help:"How rebalances build new copies: dcp streams the documents; files copies the data files, and needs a full_eviction bucket."`
}

// compactionChoice is a flag for a bucket's own compaction.
type compactionChoice struct{ rebalance.BucketCompaction }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *compactionChoice) UnmarshalText(text []byte) error {
	switch word := string(text); word {
	case "off":
		c.Disabled = true
	case "default":
	default:
		percent, err := strconv.Atoi(strings.TrimSuffix(word, "%"))
		if err != nil || percent < 1 || percent > 100 {
			return errors.New("must be 1 to 100, off or default")
		}
		c.Threshold = percent
	}
	return nil
}

func (c *bucketsEditCommand) edit() (edit rebalance.BucketEdit) {
	edit.Replicas, edit.Copy = c.Replicas, c.Copy
	if c.Quota != nil {
		edit.QuotaBytes = new(int64(*c.Quota))
	}
	if c.Compaction != nil {
		edit.Compaction = &c.Compaction.BucketCompaction
	}
	return edit
}

func (c *bucketsEditCommand) validate() error {
	if c.edit() == (rebalance.BucketEdit{}) {
		return errors.New("nothing to change: use --replicas, --quota, --compaction or --copy")
	}
	return c.managerFlags.validate()
}

func (c *bucketsEditCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (rebalance.BucketChange, error) {
		return api.EditBucket(ctx, c.Name, c.edit())
	}, func(screen *console.Console, change rebalance.BucketChange) {
		screen.Step(fmt.Sprintf("changed %s: %s", c.Name, c.edit()))
		if c.Replicas != nil {
			screen.Step("the next rebalance builds or deletes copies")
		}
		screen.Limits(c.Name, change.Limits)
		waiting(screen, change.Waiting)
	})
}

// bucketsAcknowledgeLossCommand ends the warnings about possible losses.
type bucketsAcknowledgeLossCommand struct {
	managerFlags

	Name string `arg:"" help:"The bucket."`
}

func (c *bucketsAcknowledgeLossCommand) run(_ []string, s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) ([]rebalance.PossibleLoss, error) {
		return api.AcknowledgeLosses(ctx, c.Name)
	}, func(screen *console.Console, losses []rebalance.PossibleLoss) {
		if len(losses) == 0 {
			screen.Step(c.Name + " has no possible loss to acknowledge")
		}
		for _, loss := range losses {
			screen.Step(fmt.Sprintf("acknowledged in %s: %s", c.Name, loss))
		}
	})
}

// waiting lists the nodes on which a change is still pending.
func waiting(screen *console.Console, nodes []string) {
	if len(nodes) > 0 {
		screen.Step("still pending on these nodes, until they answer: " + strings.Join(nodes, ", "))
	}
}

// Commands that delete documents.
type (
	bucketsFlushCommand struct {
		managerFlags
		confirmation

		Name string `arg:"" help:"The bucket."`
	}
	bucketsDeleteCommand struct {
		managerFlags
		confirmation

		Name string `arg:"" help:"The bucket."`
	}
)

func (c *bucketsFlushCommand) run(_ []string, s streams) int {
	return c.erase(&c.managerFlags, (*client.Client).FlushBucket, c.Name, "flushed", s)
}

func (c *bucketsDeleteCommand) run(_ []string, s streams) int {
	return c.erase(&c.managerFlags, (*client.Client).DeleteBucket, c.Name, "deleted", s)
}

// eraser flushes or deletes a bucket.
type eraser func(*client.Client, context.Context, string, client.Erase) (rebalance.BucketChange, error)

func (c *confirmation) erase(f *managerFlags, erase eraser, bucket, done string, s streams) int {
	return call(f, s, func(api *client.Client, ctx context.Context) (change rebalance.BucketChange, err error) {
		err = c.ask(ctx, bucket, f.JSON, s, func(confirmed bool) (err error) {
			change, err = erase(api, ctx, bucket, client.Erase{Confirm: confirmed})
			return err
		})
		return change, err
	}, func(screen *console.Console, change rebalance.BucketChange) {
		screen.Step(fmt.Sprintf("%s %s: %d documents are gone", done, bucket, change.Documents))
		waiting(screen, change.Waiting)
		if len(change.Serving) > 0 {
			screen.Step("warning: " + trouble.Unflushed(change.Serving))
		}
	})
}
