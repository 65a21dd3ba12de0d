package dcp

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// oldTTLFilter keeps new copies from applying a maximum TTL that a collection no longer has.
//
// Engines apply the limit to replicated documents too. A backfill has the creation of a collection
// and its last modification, but none in between, so the documents before that modification would
// get the limit that the collection was created with. The filter therefore exempts the collection
// in its creation event, and the modification restores the real limit. If the limit is unchanged,
// no modification need follow, so the event must stay as it is. Writing the current limit into the
// event would shorten the lives of documents that are older than that limit.
//
// Only the goroutine that reads from the producer uses the filter.
type oldTTLFilter struct {
	env *replicationEnv
	// received returns how many bytes the relay has read from the producer.
	received func() uint64
	// producer is connected when the first collection arrives.
	producer *kv.Client

	// current is the uid of the producer's manifest. It was read after checked bytes had been
	// received, and so after the producer had taken their snapshots.
	current, checked uint64
	// limits are those of the manifest with this uid, by collection. All vbuckets share them,
	// because reading them takes long if there are many collections.
	uid    uint64
	limits map[uint32]collectionTTL
}

// collectionTTL is a collection's own limit. The zero value means the bucket's.
type collectionTTL struct {
	isSet   bool
	seconds uint32
}

// apply changes f in place if it creates a collection whose limit has changed since. It leaves
// packed events alone, because a stream with those has no modifications.
func (t *oldTTLFilter) apply(ctx context.Context, f mcbp.Frame) error {
	event, err := mcbp.ParseSystemEvent(f)
	if err != nil {
		return nil //nolint:nilerr // the consumer may know events that we don't
	}
	created, ok := event.CreatedCollection()
	if !ok || (created.HasMaxTTL && created.MaxTTL == 0) {
		return nil
	}
	if err := t.refresh(ctx, event.VBucket, created.ID); err != nil {
		t.close() // it may have broken while it was idle
		if err := t.refresh(ctx, event.VBucket, created.ID); err != nil {
			return fmt.Errorf("reading the maximum TTL of collection %q in vb %d: %w", event.Key, event.VBucket, err)
		}
	}
	if limit, exists := t.limits[created.ID]; exists && limit != (collectionTTL{created.HasMaxTTL, created.MaxTTL}) {
		created.Exempt()
	}
	return nil
}

// refresh brings t.limits up to date. They lack the collection if it has been dropped, or if the
// vbucket has been deleted.
func (t *oldTTLFilter) refresh(ctx context.Context, vb uint16, collection uint32) error {
	if t.producer == nil {
		endpoint, err := endpointOf(t.env.endpoints, t.env.replication.Producer, t.env.limits)
		if err != nil {
			return err
		}
		if t.producer, err = kv.Connect(ctx, endpoint, t.env.replication.Bucket); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, t.env.limits.withDefaults().Connect)
	defer cancel()
	if err := t.readCurrent(ctx); err != nil {
		return err
	}
	if _, known := t.limits[collection]; known && t.uid == t.current {
		return nil
	}
	return t.readLimits(ctx, vb)
}

// readCurrent asks for the ID of the default scope, which is the cheapest way to learn the uid.
func (t *oldTTLFilter) readCurrent(ctx context.Context) error {
	received := t.received()
	if received == t.checked {
		return nil
	}
	answer, err := t.producer.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpGetScopeID, Value: []byte("_default")})
	if err != nil {
		return err
	}
	if answer.Status() != mcbp.StatusSuccess || len(answer.Extras()) < 8 {
		return fmt.Errorf("the answer to %v has no manifest uid: %w", mcbp.OpGetScopeID, answer.Status())
	}
	t.current = binary.BigEndian.Uint64(answer.Extras())
	t.checked = received
	return nil
}

// readLimits asks the vbucket, because an engine may lose the bucket's manifest in a restart.
func (t *oldTTLFilter) readLimits(ctx context.Context, vb uint16) error {
	var uid uint64
	var malformed error
	number := func(text string, bits int) uint64 {
		n, err := strconv.ParseUint(text, 0, bits)
		if err != nil {
			malformed = err
		}
		return n
	}
	limits := map[uint32]collectionTTL{}
	err := t.producer.Stats(ctx, fmt.Sprint("collections-details ", vb), func(key, value string) {
		_, key, _ = strings.Cut(key, ":") // such as vb_7:0x8:maxTTL
		switch owner, property, _ := strings.Cut(key, ":"); {
		case key == "manifest:uid":
			uid = number(value, 64)
		case property == "name": // it comes first
			limits[uint32(number(owner, 32))] = collectionTTL{}
		case property == "maxTTL":
			limits[uint32(number(owner, 32))] = collectionTTL{true, uint32(number(value, 32))}
		}
	})
	if err = errors.Join(err, malformed); err != nil && !errors.Is(err, mcbp.StatusNotMyVBucket) {
		return err
	}
	t.uid, t.limits = uid, limits
	return nil
}

func (t *oldTTLFilter) close() {
	if t.producer != nil {
		_ = t.producer.Close()
		t.producer = nil
	}
}
