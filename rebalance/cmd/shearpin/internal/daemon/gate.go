package daemon

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/admission"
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

// gate records which buckets applications have access to. After a restart of the engine, each
// bucket is "closed" to applications until a manager has checked its vbuckets. All other buckets
// are "open".
//
// The gate is enforced through the privileges in privilegesFile, and is stored in that same file so
// that the two can never disagree. The entry for [keeperUser] holds the gate in an extra field. The
// engine ignores that field.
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

// changeGate applies a change to the stored [gate], and updates the applications' privileges to
// match.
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

// afterRestart returns the [gate] for the engine's next start, which denies applications access to
// all buckets that g lists.
func (g gate) afterRestart() gate {
	if len(g.Closed)+len(g.Open) == 0 {
		return g
	}
	return gate{Start: rand.Text(), Closed: sortedUnion(g.Closed, g.Open)}
}

func sortedUnion(a, b []string) []string { return slices.Sorted(slices.Values(lists.Union(a, b))) }

// managersBuckets returns the privileges of the manager's user, by bucket. Applications may use
// that login too. So in a closed bucket, it can't read or change documents, and only keeps what a
// manager needs to check the copies and to save their changes.
func (g gate) managersBuckets() map[string][]string {
	buckets := map[string][]string{"*": {"all"}}
	for _, name := range g.Closed {
		buckets[name] = []string{"SimpleStats", "DcpConsumer", "DcpProducer", "DcpStream", "SystemXattrRead", "SystemCollectionLookup"}
	}
	return buckets
}

// AfterAdmission implements AgentConfig.AfterAdmission. Applications lose their bucket privileges
// when the engine starts, and AfterAdmission restores them for every bucket that now admits
// clients.
//
// It ignores errors, because [Keeper.Run] does the same work periodically, and reports errors that
// persist.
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

// openBuckets gives applications their access back after a restart of the engine. For each bucket
// that the [gate] has closed, it asks the engine whether the bucket is ready for clients, and opens
// it if so.
//
// It also saves the engine's current list of buckets, so that all of them can be closed at the
// engine's next start.
func (k *Keeper) openBuckets(ctx context.Context) error {
	if k.client == nil {
		return nil
	}
	// Read the [gate] after connecting, and before listing the buckets. An engine restart rewrites
	// the gate, but also breaks the connection, so an outdated gate can't be used by mistake.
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
			if open, err = admission.AdmitsClients(ctx, k.client, name); err != nil {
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
