package engineconn

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
)

// An engine loads a bucket from its files at each start, and may have lost changes by then. One
// such lifetime of a bucket in an engine is called an incarnation. To notice restarts, we give
// every incarnation an ID, which the engine keeps as the bucket's "uuid" setting. All connections
// to a bucket close when it is unloaded, so the ID only has to be read once per connection.

// incarnationPrefix marks the bucket uuids that come from [NewIncarnationID], which are new each
// time that the bucket is loaded. A uuid without the prefix may survive a restart, so it can't be
// used to detect one.
const incarnationPrefix = "load-"

// NewIncarnationID returns the parameter for CREATE_BUCKET that gives the incarnation a fresh ID.
func NewIncarnationID() string { return "uuid=" + incarnationPrefix + rand.Text() + ";" }

// ErrRestarted means that the engine may have loaded the bucket from disk again since a command was
// prepared. Its copies may then have lost changes that their replicas still have.
var ErrRestarted = errors.New("the engine may have restarted, so its copies must be compared with their replicas first")

// knownIncarnation caches a bucket's ID from [NewIncarnationID], together with the connection over
// which the ID was read.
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

// PinIncarnation is like [KV].Pin, for a command that relies on one particular incarnation, whose
// ID is in the argument wanted. It fails with [ErrRestarted] if the engine has a different
// incarnation. An empty ID matches any incarnation.
func PinIncarnation(ctx context.Context, bucket KV, wanted string) (KV, error) {
	pinned, incarnation, err := bucket.Pin(ctx)
	if err == nil && wanted != "" && incarnation != wanted {
		err = ErrRestarted
	}
	return pinned, err
}
