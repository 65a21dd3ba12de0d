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

// oldTTLFilter keeps a new replica from expiring documents under a maximum TTL that their
// collection no longer has.
//
// Engines apply a collection's maximum TTL to replicated documents too. A backfill contains the
// event that created the collection and the last event that modified it, but none in between. So
// all documents before that last event would get the original limit, even if it had been lifted
// when they were written.
//
// If the limit has changed, the filter therefore rewrites the creation event to say "no limit".
// Those documents then keep the expiry that they have on the producer, and the modification event
// sets the real limit afterwards.
//
// Only the goroutine that reads from the producer uses the filter.
type oldTTLFilter struct {
	env *replicationEnv
	// received returns how many bytes of DCP traffic have been read from the producer so far.
	received func() uint64
	// producer is a separate connection to the producer, for reading its current limits. It is
	// opened when the first collection needs to be checked.
	producer *kv.Client

	// current caches the uid of the producer's collections manifest, and checked is the value of
	// received() when the uid was fetched. The uid is at least as new as every event received
	// before then, so it needs no refresh until more traffic arrives.
	current, checked uint64
	// limits caches each collection's maximum TTL, and uid identifies the manifest that they come
	// from. One cache serves all vbuckets, because reading the limits is slow if there are many
	// collections.
	uid    uint64
	limits map[uint32]collectionTTL
}

// collectionTTL is a collection's maximum TTL. The zero value means that the collection has none of
// its own, so the bucket's applies.
type collectionTTL struct {
	isSet   bool
	seconds uint32
}

// apply rewrites a SYSTEM_EVENT in place to say "no limit", if the event creates a collection whose
// maximum TTL has changed since. See [oldTTLFilter] for the reason.
//
// The filter relies on a later modification event to set the real limit. Only streams encoded with
// FlatBuffers have such events, so apply ignores other encodings.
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
	// Remove the limit only if it has changed. Otherwise there might be no modification event to
	// set it again.
	if limit, exists := t.limits[created.ID]; exists && limit != (collectionTTL{created.HasMaxTTL, created.MaxTTL}) {
		created.Exempt()
	}
	return nil
}

// refresh updates t.limits from the producer, unless the cache is current and has the given
// collection. The collection may still be missing afterwards, if it has been dropped or the vbucket
// has been deleted.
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

// readCurrent updates t.current, the uid of the producer's collections manifest. The cheapest way
// to get it is to ask for the ID of the default scope, because the reply includes the uid.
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

// readLimits reads the maximum TTL of every collection from the producer into t.limits. It uses one
// vbucket's statistics rather than the bucket's manifest, because an engine may lose that manifest
// in a restart.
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
