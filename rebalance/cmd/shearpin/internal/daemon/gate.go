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

// A restarted engine serves reads, touches and deletions as soon as it has loaded a bucket,
// although its copies may be outdated until a manager has checked them and admitted clients. So
// each start of the engine closes its buckets to applications, by removing the buckets from the
// applications' privileges, and the agent reopens each bucket once it admits clients. Buckets are
// only closed at a start, when no connection is open: an SDK that can't select a bucket reconnects,
// but one that loses a privilege on an open connection fails its requests.

// gate records which buckets applications may select. It is stored in the keeper's entry of
// privilegesFile, where the engine ignores it, so that the gate and the privileges are always
// consistent. Release 0.6 drops the gate when it writes the file, and opens all buckets.
type gate struct {
	// Start uniquely identifies the engine start that closed the buckets.
	Start string `json:"start,omitempty"`
	// Closed lists the buckets that the engine already had before its latest start, and that
	// haven't admitted clients since. Open lists the engine's other buckets.
	Closed []string `json:"closed,omitempty"`
	Open   []string `json:"open,omitempty"`
}

// readGate returns an empty gate if the file is missing or damaged. The next write
// repairs the file.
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

// afterRestart returns the gate to use when the engine starts.
func (g gate) afterRestart() gate {
	if len(g.Closed)+len(g.Open) == 0 {
		return g
	}
	return gate{Start: rand.Text(), Closed: sortedUnion(g.Closed, g.Open)}
}

func sortedUnion(a, b []string) []string { return slices.Sorted(slices.Values(lists.Union(a, b))) }

// restrict removes the closed buckets from an application's privileges entry. The wildcard * can't
// have exceptions, so it is replaced with the list of open buckets.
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

// AfterAdmission implements AgentConfig.AfterAdmission. If it fails, Run tries again
// and reports why.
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

// openBuckets records the engine's buckets for its next start, and opens those that have been
// admitted.
func (k *Keeper) openBuckets(ctx context.Context) error {
	if k.client == nil {
		return nil
	}
	// Read the gate after connecting and before querying. A gate belongs to one start of the
	// engine. This order ensures that the answers to the queries come from the same start as the
	// gate.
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

// admitsClients reports whether a bucket admits clients. A config-only bucket never counts as
// admitting clients, because the engine may load outdated copies into it at any time, without
// closing the bucket's connections.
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
