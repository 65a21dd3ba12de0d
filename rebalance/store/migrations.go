package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// This file has the history of the store's records, so that other code only needs to know their
// present form.
//
// The schema version of the whole store says what a program must understand to use it:
//
//	version  release  feature
//	1        0.1
//	2        0.2      a generation above the first, after a restore
//	3        0.2      flushes and deletions that a node has missed
//	4        0.2      agents
//	5        0.4      automatic failover, and full eviction
//	6        0.7      ephemeral and Magma buckets
//	7        0.8      a bucket's maximum TTL, and its other rules for documents
//
// Releases up to 1.3 only raise the version when a feature is first used. A field whose zero value
// is right for older records needs neither a new version nor a migration.
//
// No migration may rewrite a bucket's document. Its revision is part of the map's [Version], so an
// outdated store would then seem to have a newer map than the nodes. That is why a record of
// collections without the key "sharing", from before 1.2, is only completed when it is read.

// migrations run in this order whenever a store is opened. Each one looks for work in the records
// themselves, so it can be interrupted and repeated, and it also covers a restored backup. It only
// writes what the previous release can read, because a standby with that release may lead next.
//
// A migration spells out its keys and forms, so that later changes to other code don't alter it. It
// skips a record that it can't decode, and leaves it to the record's owner to report the damage.
var migrations = []struct {
	name string
	run  func(context.Context, Store) error
}{
	{"raising the schema version", raiseFormat},
	{"giving the unfinished failover its kind", addFailoverKind},
	{"giving the running rebalance its kind", addRebalanceKind},
	{"turning differences into findings", moveDifferences},
}

func migrate(ctx context.Context, s Store) error {
	for _, m := range migrations {
		err := m.run(ctx, s)
		for errors.Is(err, ErrConflict) { // another program has written the record since it was read
			err = m.run(ctx, s)
		}
		if err != nil {
			return fmt.Errorf("store: %s: %w", m.name, err)
		}
	}
	return nil
}

// raiseFormat runs first, to lock out the releases that would drop what the other migrations add.
func raiseFormat(ctx context.Context, s Store) error {
	return raiseCounter(ctx, s, record.Schema, format)
}

// addFailoverKind completes a failover from before 0.9, when only the text in "who" showed that
// the manager had started it.
func addFailoverKind(ctx context.Context, s Store) error {
	return editRecord(ctx, s, "cluster", func(cluster object) bool {
		failover := cluster.object("failover")
		if failover == nil || failover.text("kind") != "" {
			return false
		}
		failover["kind"] = json.RawMessage(`"requested"`)
		if failover.text("who") == "automatic failover" {
			failover["kind"] = json.RawMessage(`"automatic"`)
		}
		cluster["failover"] = failover.encode()
		return true
	})
}

// addRebalanceKind does the same for the record of a running rebalance.
func addRebalanceKind(ctx context.Context, s Store) error {
	return editRecord(ctx, s, "running", func(running object) bool {
		if running.text("kind") != "" {
			return false
		}
		kind := `"rebalance"`
		switch running.object("report").text("who") {
		case "automatic failover":
			kind = `"rebuild"`
		case "automatic add-back":
			kind = `"return"`
		case "automatic failback":
			kind = `"failback"`
		}
		running["kind"] = json.RawMessage(kind)
		return true
	})
}

// moveDifferences gives each bucket its record of findings, if it only has differing copies in the
// record of its background comparison, where 0.9 stored them. They disappear from there when the
// comparison next saves its progress.
func moveDifferences(ctx context.Context, s Store) error {
	comparisons, err := s.List(ctx, "scrub/")
	if err != nil {
		return err
	}
	for _, entry := range comparisons {
		findings := findingsFrom(entry.Value)
		if findings == nil {
			continue
		}
		bucket := strings.TrimPrefix(entry.Key, "scrub/")
		_, _, err := s.Get(ctx, "buckets/"+bucket)
		if err == nil {
			err = writeJSON(ctx, s, "findings/"+bucket, findings, 0)
		}
		// The bucket may have been deleted, or may have findings already, which are newer.
		if err != nil && !errors.Is(err, ErrNotFound) && !errors.Is(err, ErrConflict) {
			return err
		}
	}
	return nil
}

// findingsFrom converts the pairs of differing copies in a comparison's record. It returns nil if
// there are none. The first copy of a pair is the one that the others were compared with. Nothing
// says whether those others agree, so each of them becomes a variant of its own.
func findingsFrom(comparison []byte) map[string]any {
	var old struct {
		UUID        string `json:"uuid"`
		Differences []struct {
			VB        uint16   `json:"vb"`
			Nodes     []string `json:"nodes"`
			Kind      string   `json:"kind"`
			Documents int      `json:"documents"`
			Keep      string   `json:"keep"`
		} `json:"differences"`
	}
	if json.Unmarshal(comparison, &old) != nil {
		return nil
	}
	type variant struct {
		Variant   int `json:"variant"`
		Documents int `json:"documents,omitempty"`
	}
	type finding struct {
		Copies map[string]variant `json:"copies"`
		Right  int                `json:"right,omitempty"`
		Kind   string             `json:"kind,omitempty"`
		Base   string             `json:"base"`
	}
	vbuckets := map[uint16]finding{}
	for _, d := range old.Differences {
		if len(d.Nodes) != 2 {
			continue
		}
		copies := vbuckets[d.VB].Copies
		if copies == nil {
			copies = map[string]variant{}
		}
		copies[d.Nodes[0]] = variant{Variant: 1}
		highest := 0
		for _, c := range copies {
			highest = max(highest, c.Variant)
		}
		copies[d.Nodes[1]] = variant{highest + 1, d.Documents}
		vbuckets[d.VB] = finding{Copies: copies, Right: copies[d.Keep].Variant, Kind: d.Kind, Base: d.Nodes[0]}
	}
	if len(vbuckets) == 0 {
		return nil
	}
	return map[string]any{"uuid": old.UUID, "vbuckets": vbuckets}
}

// editRecord lets edit change the JSON object under a key, and stores the object if edit returns
// true. It skips a record whose own schema version it doesn't know.
func editRecord(ctx context.Context, s Store, key string, edit func(object) bool) error {
	value, revision, err := s.Get(ctx, key)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	found := decodeObject(value)
	if string(found["schema"]) != "1" || !edit(found) {
		return nil
	}
	return writeJSON(ctx, s, key, found, revision)
}

// writeJSON writes a value, if the key has the expected revision.
func writeJSON(ctx context.Context, s Store, key string, value any, expected uint64) error {
	text, err := json.Marshal(value)
	if err == nil {
		_, err = s.CompareAndSet(ctx, key, text, expected)
	}
	return err
}

// object is a JSON object whose members stay encoded, so that an edit keeps those it doesn't know.
type object map[string]json.RawMessage

// decodeObject returns nil unless value is a JSON object.
func decodeObject(value []byte) (o object) {
	if json.Unmarshal(value, &o) != nil {
		return nil
	}
	return o
}

func (o object) object(name string) object { return decodeObject(o[name]) }

// text returns "" unless the member is a string.
func (o object) text(name string) (text string) {
	if json.Unmarshal(o[name], &text) != nil {
		return ""
	}
	return text
}

func (o object) encode() json.RawMessage {
	value, _ := json.Marshal(o) //nolint:errchkjson // its members are valid JSON
	return value
}
