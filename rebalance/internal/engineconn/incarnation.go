package engineconn

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// An engine loads a bucket from its files at each start, and may have lost changes by then. So
// every incarnation gets an ID, which the engine keeps as the bucket's "uuid" setting. All
// connections to a bucket close when it is unloaded, so the ID only has to be read once per
// connection.

// incarnationPrefix distinguishes our IDs from a uuid that another manager has set, and may reuse
// after a restart.
const incarnationPrefix = "load-"

// NewIncarnationID returns the parameter for CREATE_BUCKET that gives the incarnation a fresh ID.
func NewIncarnationID() string { return "uuid=" + incarnationPrefix + rand.Text() + ";" }

// ErrRestarted means that a command relies on an earlier incarnation of the bucket.
var ErrRestarted = errors.New("the engine may have restarted, so its copies must be compared with their replicas first")

// knownIncarnation caches the incarnation ID that was read over a connection.
type knownIncarnation struct {
	client *kv.Client
	id     string
}

func (s sessionKV) Pin(ctx context.Context) (_ KV, incarnation string, err error) {
	if s.pinned, err = s.Client(ctx); err != nil {
		return nil, "", err
	}
	if known := s.incarnation.Load(); known != nil && known.client == s.pinned {
		return s, known.id, nil
	}
	err = s.Stats(ctx, "uuid", func(key, value string) {
		if key == "uuid" && strings.HasPrefix(value, incarnationPrefix) {
			incarnation = value
		}
	})
	if err != nil && !NotOffered(err) {
		return nil, "", err
	}
	s.incarnation.Store(&knownIncarnation{s.pinned, incarnation})
	return s, incarnation, nil
}

// PinIncarnation is like [KV].Pin, for a command that relies on the incarnation with the ID wanted.
// It fails with [ErrRestarted] if the engine has a different incarnation. An empty ID matches any
// incarnation.
func PinIncarnation(ctx context.Context, bucket KV, wanted string) (KV, error) {
	pinned, incarnation, err := bucket.Pin(ctx)
	if err == nil && wanted != "" && incarnation != wanted {
		err = ErrRestarted
	}
	return pinned, err
}

// LoadedSeqnos returns the seqno that each active copy had when it was loaded from its file, which
// is the start of its first checkpoint. The seqno is 0 if later changes have displaced that
// checkpoint. LoadedSeqnos returns nil if the engine doesn't list its checkpoints. copies is an
// earlier reading.
func LoadedSeqnos(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo) (loaded map[uint16]uint64, err error) {
	err = bucket.Stats(ctx, "checkpoint", func(key, value string) {
		number, name, _ := strings.Cut(strings.TrimPrefix(key, "vb_"), ":")
		vb, err := strconv.ParseUint(number, 10, 16)
		if err != nil || !strings.HasSuffix(name, ":snap_start") || copies[uint16(vb)].State != mcbp.VBucketActive {
			return
		}
		if loaded == nil {
			loaded = map[uint16]uint64{}
		}
		seqno, err := strconv.ParseUint(value, 10, 64)
		if err != nil || name != "id_1:snap_start" {
			seqno = 0
		}
		loaded[uint16(vb)] = max(loaded[uint16(vb)], seqno)
	})
	if err == nil {
		err = correctInsideSnapshots(ctx, bucket, copies, loaded)
	}
	if NotOffered(err) {
		err = nil
	}
	return loaded, err
}

// correctInsideSnapshots corrects loaded for copies that were promoted in the middle of a snapshot,
// and have taken no write since. Their first checkpoint begins at the start of that snapshot, which
// would look like data loss. Their persisted seqno is used instead: an active's first write to disk
// ends the snapshot, so until then its file is as it was loaded.
func correctInsideSnapshots(ctx context.Context, bucket KV, copies map[uint16]kv.VBucketInfo, loaded map[uint16]uint64) error {
	suspects := map[string]uint16{}
	for vb, seqno := range loaded {
		if seqno < copies[vb].PersistedSeqno {
			suspects["vb_"+strconv.Itoa(int(vb))+":last_persisted_snap_start"] = vb
		}
	}
	if len(suspects) == 0 {
		return nil
	}
	return bucket.Stats(ctx, "vbucket-seqno", func(key, value string) {
		if vb, ok := suspects[key]; ok && value == strconv.FormatUint(loaded[vb], 10) {
			loaded[vb] = copies[vb].PersistedSeqno
		}
	})
}
