package etcd

import (
	"bytes"
	"compress/flate"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/shearpin/shearpin/rebalance/store"
)

// These keys are stored under the prefix:
//
//	leader        the manager that has the store, in JSON; it has a lease
//	standbys/ID   a standby, in JSON; it has a lease
//	retired/ID    "retired", for the [Profile].ID of a manager that must not lead; since 0.8
//	strays/ID     like standbys/ID, for a retired manager that is still running; since 0.8
//	head          the last revision, and a random text for each commit: "17 5MX2…"
//	entries/KEY   revision and value of an entry: "12 {…}", or "12z " and the compressed value
//
// Retired managers have their own prefix so that no leader, of any release, counts them as
// standbys.
//
// Restoring a snapshot of etcd has the same effect as replacing a store's file with an older copy:
// the entries go back to older values, and nothing marks them as outdated. It does no harm that the
// other keys go back too:
//   - The keys with a lease expire, because no manager renews them.
//   - A leader that is still running can't commit, because each commit requires the head key to
//     have the value that this leader last saw.
//   - If the snapshot lacks some retired IDs, the managers record them again from their profiles.
const (
	leaderKey  = "leader"
	headKey    = "head"
	entriesKey = "entries/"
	// afterEntries is the first key after all entries.
	afterEntries  = "entries0"
	standbysKey   = "standbys/"
	afterStandbys = "standbys0"
	retiredKey    = "retired/"
	afterRetired  = "retired0"
	straysKey     = "strays/"
	afterStrays   = "strays0"

	// largeValue is the size above which values are compressed.
	largeValue = 4 << 10
	// hugeValue is the size above which values need stronger compression to fit into a request.
	hugeValue = 1 << 20
	// pageSize limits the number of entries per read, so that the response arrives
	// within the timeout.
	pageSize = 32
)

// disk implements [store.Disk] on etcd.
type disk struct {
	*lease
	prefix string
	// head is the value of the head key that we last loaded or wrote.
	head  string
	close func() error
}

// Load implements [store.Disk].
func (d *disk) Load() (entries []store.Entry, revision uint64, err error) {
	heads, err := d.read(headKey, headKey+"\x00")
	if err != nil {
		return nil, 0, err
	}
	for _, found := range heads {
		d.head = found.value
		number, _, _ := strings.Cut(found.value, " ")
		if revision, err = strconv.ParseUint(number, 10, 64); err != nil {
			return nil, 0, d.corrupt(headKey, err)
		}
	}
	for from := entriesKey; ; {
		page, err := d.read(from, afterEntries)
		if err != nil {
			return nil, 0, err
		}
		for _, found := range page {
			from = strings.TrimPrefix(found.key, d.prefix) + "\x00"
			entry, err := decode(found.value)
			if err == nil && entry.Revision > revision {
				err = fmt.Errorf("revision %d is newer than the store's latest revision, %d", entry.Revision, revision)
			}
			if err != nil {
				return nil, 0, d.corrupt(strings.TrimPrefix(found.key, d.prefix), err)
			}
			entry.Key = strings.TrimPrefix(found.key, d.prefix+entriesKey)
			entries = append(entries, entry)
		}
		if len(page) < pageSize {
			return entries, revision, nil
		}
	}
}

func (d *disk) corrupt(key string, err error) error {
	return &store.CorruptError{Key: "etcd " + d.prefix + key, Err: err}
}

func (d *disk) read(from, before string) (page []pair, err error) {
	err = d.retry(d.timeouts.run, func(ctx context.Context) (bool, error) {
		page, err = d.calls.Read(ctx, d.prefix+from, d.prefix+before, pageSize)
		return err == nil, err
	})
	return page, err
}

// Commit implements [store.Disk]. It writes the changes in one etcd transaction, and sends that
// transaction again if the reply is lost.
//
// Resending is safe because of the head key. Every transaction writes a unique value to that key,
// and only applies if the key still has its previous value. So no transaction is applied twice. If
// a resent transaction finds its own value in the key, it was already applied.
func (d *disk) Commit(changes []store.Change) error {
	try := attempt{leader: d.leader, last: d.head, next: fmt.Sprintf("%d %s", changes[len(changes)-1].Revision, rand.Text())}
	conditions := []pair{{d.prefix + leaderKey, try.leader}, {d.prefix + headKey, try.last}}
	writes := []change{{pair: pair{d.prefix + headKey, try.next}}}
	last := map[string]uint64{}
	for _, c := range changes {
		last[c.Key] = c.Revision
	}
	for _, c := range changes {
		if c.Revision < last[c.Key] {
			continue // etcd allows only one change per key in a transaction
		}
		write := change{key: d.prefix + entriesKey + c.Key, delete: c.Value == nil}
		if !write.delete {
			write.value = encode(c)
		}
		writes = append(writes, write)
	}
	var refused error
	return d.retry(d.timeouts.run, func(ctx context.Context) (bool, error) {
		send := writes
		if try.checking {
			send = nil
		}
		held, found, err := d.calls.Write(ctx, conditions, send)
		why := refusal(err)
		a := answer{held: held, refused: why != nil, full: errors.Is(why, rpctypes.ErrNoSpace), failed: err != nil && why == nil}
		if a.refused {
			refused = why
		}
		if err == nil && !held {
			a.leader, a.head = found[0], found[1]
		}
		switch try.decide(a) {
		case written:
			d.head = try.next
			return true, nil
		case rejected:
			return true, &store.FileError{Path: "etcd " + d.prefix, Err: fmt.Errorf("store: not written: %w", refused)}
		case replaced:
			return true, d.lose(replacedBy(a.leader))
		case altered:
			return true, d.lose(errors.New("the data in etcd was restored or edited outside this manager"))
		case check:
			try.checking = true
		case again:
			try.unanswered = true
		}
		return false, err
	})
}

// Close implements [store.Disk].
func (d *disk) Close() error {
	d.lease.close()
	return d.close()
}

// These are pools of compressors, because creating a compressor takes longer than compressing a
// vbucket map. The quick pool is the default, since maps are written many times a second. Values
// larger than hugeValue use the thorough pool, because they might not fit into an etcd request
// otherwise.
var (
	quick    = compressors(flate.BestSpeed)
	thorough = compressors(flate.DefaultCompression)
)

func compressors(level int) *sync.Pool {
	return &sync.Pool{New: func() any {
		w, _ := flate.NewWriter(nil, level) // the level is valid
		return w
	}}
}

func encode(c store.Change) string {
	if len(c.Value) <= largeValue {
		return fmt.Sprintf("%d %s", c.Revision, c.Value)
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "%dz ", c.Revision)
	pool := quick
	if len(c.Value) > hugeValue {
		pool = thorough
	}
	w, _ := pool.Get().(*flate.Writer)
	defer pool.Put(w)
	w.Reset(&b)
	_, _ = w.Write(c.Value) // writes to a buffer can't fail
	_ = w.Close()
	return b.String()
}

// maxInflated bounds a value after decompression, in bytes. Damaged data could expand a
// thousandfold, while the largest real documents have a few MiB.
const maxInflated = 96 << 20

func decode(value string) (entry store.Entry, err error) {
	number, rest, ok := strings.Cut(value, " ")
	if !ok {
		return entry, errors.New("it has no revision")
	}
	number, compressed := strings.CutSuffix(number, "z")
	if entry.Revision, err = strconv.ParseUint(number, 10, 64); err != nil {
		return entry, err
	}
	entry.Value = []byte(rest)
	if compressed {
		entry.Value, err = io.ReadAll(io.LimitReader(flate.NewReader(strings.NewReader(rest)), maxInflated+1))
	}
	if len(entry.Value) > maxInflated {
		return store.Entry{}, fmt.Errorf("it expands to more than %d bytes", maxInflated)
	}
	return entry, err
}
