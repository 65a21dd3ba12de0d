package daemon

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// A restarted engine serves reads, touches and deletions as soon as it has loaded a bucket. But its
// vbucket copies may be outdated until a manager has checked them, and told the engine to admit
// clients.
//
// To keep applications away in the meantime, each start of the engine "closes" the buckets, by
// removing them from the applications' privileges. The agent "opens" each bucket again, by
// restoring those privileges, once the bucket admits clients.
//
// Buckets are only closed when the engine starts, because no application is connected then. An SDK
// that can't select a bucket just reconnects, but an SDK that loses a privilege on an open
// connection fails its requests.

// gate records which buckets applications may select (the open buckets), and which they may not
// select yet after a restart of the engine (the closed buckets).
//
// It is stored in privilegesFile, as an extra field that the engine ignores in the entry of
// [keeperUser]. The gate and the privileges that enforce it are thus written together, and always
// agree. Release 0.6 doesn't know the field: when it writes the file, it drops the gate and opens
// all buckets.
type gate struct {
	// Start is a random ID that is generated whenever the engine starts and its buckets are closed
	// to applications. A different value shows that the engine has restarted.
	Start string `json:"start,omitempty"`
	// Closed lists the buckets that applications may not select. These buckets existed before the
	// engine's latest start, and haven't begun to admit clients since. Open lists the engine's
	// other buckets.
	Closed []string `json:"closed,omitempty"`
	Open   []string `json:"open,omitempty"`
}

// readGate reads the [gate] from privilegesFile. If the file is missing or damaged, it returns an
// empty gate, which closes no bucket. That needs no error, because the next write replaces the
// file.
func (c *Config) readGate() gate {
	var entries map[string]struct{ Gate gate }
	if text, err := os.ReadFile(c.path(privilegesFile)); err != nil || json.Unmarshal(text, &entries) != nil {
		return gate{}
	}
	return entries[keeperUser].Gate
}

// changeGate rewrites the privileges with a changed gate.
func (c *Config) changeGate(change func(gate) gate) error {
	writing, err := lock(c.path(filesLock), true)
	if err != nil {
		return err
	}
	defer unlock(writing)
	all, err := c.readUsers()
	if err != nil {
		return err
	}
	return c.writePrivileges(all.Privileges, change(c.readGate()))
}

// afterRestart returns the gate for a new start of the engine, in which all of g's buckets are
// closed to applications.
func (g gate) afterRestart() gate {
	if len(g.Closed)+len(g.Open) == 0 {
		return g
	}
	return gate{Start: rand.Text(), Closed: sortedUnion(g.Closed, g.Open)}
}

func sortedUnion(a, b []string) []string { return slices.Sorted(slices.Values(lists.Union(a, b))) }

// restrict edits an application user's entry of privilegesFile, so that it grants no access to the
// buckets in g.Closed. The entry may grant access to all buckets with the wildcard *, which can't
// have exceptions. If any bucket is closed, restrict therefore replaces the wildcard with the
// buckets in g.Open.
func (g gate) restrict(entry any) {
	fields, _ := entry.(object)
	buckets, _ := fields["buckets"].(object)
	if all, has := buckets["*"]; has && len(g.Closed) > 0 {
		delete(buckets, "*")
		for _, name := range g.Open {
			if _, own := buckets[name]; !own {
				buckets[name] = all
			}
		}
	}
	maps.DeleteFunc(buckets, func(name string, _ any) bool { return slices.Contains(g.Closed, name) })
}

// AfterAdmission implements AgentConfig.AfterAdmission. It gives applications access to the buckets
// that have begun to admit clients. It ignores errors, because [Keeper.Run] regularly does the same
// work, and reports any error that persists.
func (k *Keeper) AfterAdmission(ctx context.Context, _ string) {
	_ = k.withLock(ctx, func(ctx context.Context) error {
		if !k.usersKnown { // a new connection: the keeper may lack its own privileges
			if err := k.refresh(ctx); err != nil {
				return err
			}
		}
		return k.openBuckets(ctx)
	})
}

// openBuckets updates the [gate]. It restores the applications' access to each closed bucket that
// now admits clients. It also records which buckets the engine has, so that the engine's next start
// knows which buckets to close.
func (k *Keeper) openBuckets(ctx context.Context) error {
	if k.client == nil {
		return nil
	}
	// Read the gate from its file after connecting to the engine, but before querying it. Each
	// start of the engine writes a new gate, and a restart breaks the connection. So if the queries
	// below succeed, their answers come from the same run of the engine as this gate.
	if k.gate == nil {
		k.gate = new(k.config.Load().readGate())
	}
	present, err := k.client.Buckets(ctx)
	if err != nil {
		return fmt.Errorf("listing the engine's buckets: %w", err)
	}
	next := gate{Start: k.gate.Start}
	for _, name := range sortedUnion(present, k.gate.Closed) {
		open := !slices.Contains(k.gate.Closed, name)
		if !open && slices.Contains(present, name) {
			if open, err = k.admitsClients(ctx, name); err != nil {
				return fmt.Errorf("checking whether bucket %s admits clients: %w", name, err)
			}
		}
		if open {
			next.Open = append(next.Open, name)
		} else {
			next.Closed = append(next.Closed, name)
		}
	}
	if slices.Equal(next.Open, k.gate.Open) && slices.Equal(next.Closed, k.gate.Closed) {
		return nil
	}
	err = k.config.Load().changeGate(func(stored gate) gate {
		if stored.Start != next.Start { // the engine has restarted meanwhile
			return stored
		}
		return next
	})
	if err == nil {
		err = k.send(ctx, "the privileges", mcbp.Packet{Opcode: opRefreshRBAC})
	}
	if err != nil {
		return fmt.Errorf("opening buckets to applications: %w", err)
	}
	k.gate = nil
	return nil
}

// noBucket is the name that deselects a connection's bucket. If a bucket stayed selected, deleting
// it would close the connection.
const noBucket = "@no bucket@"

// admitsClients reports whether the engine has been told to admit clients to a bucket.
//
// It returns false for a config-only bucket, which has a configuration but no data. The engine may
// load outdated vbucket copies into such a bucket at any time, and it doesn't close the bucket's
// connections when it does. So applications must not have access to the bucket yet.
func (k *Keeper) admitsClients(ctx context.Context, bucket string) (admits bool, err error) {
	if err = k.client.SelectBucket(ctx, bucket); err == nil {
		err = k.client.Stats(ctx, "", func(key, value string) {
			admits = admits || (key == "ep_degraded_mode" && (value == "false" || value == "0"))
		})
	}
	switch {
	case errors.Is(err, mcbp.StatusConfigOnly):
	case errors.Is(err, mcbp.StatusKeyNotFound), errors.Is(err, mcbp.StatusTemporaryFailure): // it is being loaded or deleted
	case err != nil:
		return false, err
	}
	return admits, k.client.SelectBucket(ctx, noBucket)
}
