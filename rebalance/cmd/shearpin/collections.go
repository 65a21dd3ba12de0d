package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

type collectionsCommand struct {
	List   collectionsListCommand   `cmd:"" help:"Show the scopes and collections of a bucket."`
	Create collectionsCreateCommand `cmd:"" help:"Create a scope, or a collection in an existing scope."`
	Edit   collectionsEditCommand   `cmd:"" help:"Change the maximum TTL of a collection."`
	Delete collectionsDeleteCommand `cmd:"" help:"Delete a scope or a collection with all its documents. Asks for confirmation."`
}

type collectionsListCommand struct {
	managerFlags

	Bucket string `arg:"" help:"The bucket."`
}

func (c *collectionsListCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) ([]cluster.Scope, error) {
		return api.Collections(ctx, c.Bucket)
	}, (*console.Console).Collections)
}

// collectionArgs name a scope or a collection.
type collectionArgs struct {
	Bucket string `arg:"" help:"The bucket."`
	Name   string `arg:"" help:"A scope such as shop, or a collection such as shop.carts or _default.carts."`
	// unchanged is the message to print if the command turned out to have nothing to do, for
	// example because the collection already exists.
	unchanged string
}

func (a *collectionArgs) describe() string {
	if strings.Contains(a.Name, ".") {
		return "the collection " + a.Name + " in " + a.Bucket
	}
	return "the scope " + a.Name + " in " + a.Bucket
}

// collectionOutcome is the result of a command that creates, edits or deletes a scope or
// collection. The embedded pointer is nil if the command only succeeded because of --if-not-exists
// or --if-exists. In that case it is unknown whether all nodes are up to date, because an earlier
// command's change may still be pending.
type collectionOutcome struct{ *cluster.CollectionChange }

func (a *collectionArgs) announce(done string) func(*console.Console, collectionOutcome) {
	return func(screen *console.Console, change collectionOutcome) {
		screen.Step(cmp.Or(a.unchanged, done+" "+a.describe()))
		if change.CollectionChange != nil && change.Pending {
			screen.Step("still pending, because a node is down or refuses it, or because of a conflict; the status has details")
		}
	}
}

// collectionTTL is the flag value for [cluster.Collection].MaxTTL.
type collectionTTL struct{ seconds int64 }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *collectionTTL) UnmarshalText(text []byte) (err error) {
	word := string(text)
	if seconds, isWord := map[string]int64{"bucket": 0, "none": -1}[word]; isWord {
		c.seconds = seconds
		return nil
	}
	if c.seconds, err = strconv.ParseInt(word, 10, 64); err == nil {
		return nil
	}
	limit, err := timing.ParseDuration(word)
	if err != nil || limit <= 0 || limit%time.Second != 0 {
		return errors.New("must be a time in whole seconds such as 7200, 90m or 30d, or bucket, or none")
	}
	c.seconds = int64(limit / time.Second)
	return nil
}

func (c collectionTTL) String() string {
	return cmp.Or(map[int64]string{0: "bucket", -1: "none"}[c.seconds], strconv.FormatInt(c.seconds, 10)+"s")
}

type collectionsCreateCommand struct {
	managerFlags
	collectionArgs
	creation

	MaxTTL collectionTTL `name:"max-ttl" placeholder:"TIME" help:"Maximum lifetime of a document, such as 7200 or 30d; bucket for the bucket's limit (default), or none."`
}

func (c *collectionsCreateCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (collectionOutcome, error) {
		change, err := api.CreateCollection(ctx, c.Bucket, cluster.Collection{Name: c.Name, MaxTTL: c.MaxTTL.seconds})
		if c.mayExist(err) {
			c.unchanged = c.describe() + " already exists"
			return collectionOutcome{}, c.compare(ctx, api, err)
		}
		return collectionOutcome{&change}, err
	}, c.announce("created"))
}

// compare implements --if-not-exists, after the manager has refused to create the scope or
// collection. It looks the object up, and returns:
//
//   - nil if it exists with the settings given on the command line;
//   - an error that lists the differences if it exists with other settings;
//   - the manager's original error if it doesn't exist.
func (c *collectionsCreateCommand) compare(ctx context.Context, api *client.Client, refusal error) error {
	scopes, err := api.Collections(ctx, c.Bucket)
	for _, scope := range scopes {
		if scope.Name == c.Name && c.MaxTTL.seconds == 0 {
			return nil
		}
		if i := slices.IndexFunc(scope.Collections, func(other cluster.Collection) bool { return other.Name == c.Name }); i >= 0 {
			var found differences
			if slices.Contains(c.typed, "--max-ttl") {
				found.compare("max_ttl", collectionTTL{scope.Collections[i].MaxTTL}.String(), c.MaxTTL.String())
			}
			return found.refusal(c.describe())
		}
	}
	return cmp.Or(err, refusal)
}

type collectionsEditCommand struct {
	managerFlags
	collectionArgs

	MaxTTL collectionTTL `name:"max-ttl" required:"" placeholder:"TIME" help:"Maximum lifetime of a document, such as 7200 or 30d; bucket for the bucket's limit, or none."`
}

func (c *collectionsEditCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (collectionOutcome, error) {
		change, err := api.EditCollection(ctx, c.Bucket, client.CollectionEdit{Name: c.Name, MaxTTL: &c.MaxTTL.seconds})
		return collectionOutcome{&change}, err
	}, c.announce("changed"))
}

type collectionsDeleteCommand struct {
	managerFlags
	collectionArgs
	confirmation
	deletion
}

func (c *collectionsDeleteCommand) run(s streams) int {
	return call(&c.managerFlags, s, func(api *client.Client, ctx context.Context) (collectionOutcome, error) {
		var change cluster.CollectionChange
		err := c.confirmation.ask(ctx, c.Name, c.JSON, s, func(confirmed bool) (err error) {
			change, err = api.DeleteCollection(ctx, c.Bucket, client.CollectionDeletion{Name: c.Name, Confirm: confirmed})
			return err
		})
		if c.isGone(err) {
			c.unchanged = c.describe() + " does not exist"
			return collectionOutcome{}, nil
		}
		return collectionOutcome{&change}, err
	}, c.announce("deleted"))
}
