package enginecmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// Publish sends the engine the bucket's map, or the list of nodes.
type Publish struct {
	Bucket   string `json:"bucket,omitempty"`
	Epoch    int64  `json:"epoch"`
	Revision int64  `json:"revision"`
	Config   []byte `json:"config"`
	// Guest means that the node has no copies of the bucket, only its map.
	Guest bool `json:"guest,omitempty"`
}

// Do implements [Command].
func (c Publish) Do(ctx context.Context, at Engine) (none None, err error) {
	if at.Publishing != nil {
		done, err := at.Publishing.Take(ctx, c.Bucket, "")
		if err != nil {
			return none, err
		}
		defer done()
		if err := c.compare(ctx, at); err != nil {
			return none, err
		}
	}
	to := at.KV
	if c.Guest {
		if to, err = at.Server(); err != nil {
			return none, err
		}
	}
	return none, to.SetClusterConfig(ctx, c.Bucket, c.Epoch, c.Revision, c.Config)
}

// OldMapError means that [Publish] has refused to send a map, because the engine already has a
// newer one. Publish has to check this, because an engine would accept the outdated map.
type OldMapError struct {
	Bucket string
	// Epoch and Revision are the version of the map that was refused.
	Epoch, Revision int64
	// HasEpoch and HasRevision are the version of the engine's map.
	HasEpoch, HasRevision int64
}

func (e *OldMapError) Error() string {
	return fmt.Sprintf("the node has a newer map of %q: %d.%d, not %d.%d", e.Bucket, e.HasEpoch, e.HasRevision, e.Epoch, e.Revision)
}

// compare fails with an *[OldMapError] if the engine has a newer map.
func (c Publish) compare(ctx context.Context, at Engine) error {
	has, err := at.ClusterConfig(ctx)
	var failed *kv.ConnectError
	var refused *kv.StatusError
	switch {
	case err == nil:
		if epoch, revision := versionOf(has); epoch > c.Epoch || (epoch == c.Epoch && revision > c.Revision) {
			return &OldMapError{Bucket: c.Bucket, Epoch: c.Epoch, Revision: c.Revision, HasEpoch: epoch, HasRevision: revision}
		}
	case engineconn.WithoutBucket(err): // a node without the bucket can still get its map
	case errors.As(err, &refused) && !errors.As(err, &failed) && !refused.Status.Temporary(): // the engine has no map, or doesn't report it
	default:
		return err
	}
	return nil
}

// versionOf returns the version of a map, 0 if it has none. It reads only the start, where the
// version is, because parsing the whole map for each move would be slow.
func versionOf(text []byte) (epoch, revision int64) {
	missing := map[string]any{"revEpoch": &epoch, "rev": &revision}
	fields := json.NewDecoder(bytes.NewReader(text))
	_, err := fields.Token()
	for err == nil && len(missing) > 0 && fields.More() {
		name, _ := fields.Token()
		key, _ := name.(string)
		err = fields.Decode(cmp.Or(missing[key], any(new(json.RawMessage))))
		delete(missing, key)
	}
	return epoch, revision
}

// SetManifest sends the engine the bucket's collections manifest.
type SetManifest struct {
	kv.Manifest
}

// ManifestSet is the answer to [SetManifest]. Newer means that the engine already has a newer one.
type ManifestSet struct {
	Newer bool `json:"newer,omitempty"`
}

// Do implements [Command].
func (c SetManifest) Do(ctx context.Context, at Engine) (result ManifestSet, err error) {
	err = at.SetManifest(ctx, c.Manifest)
	if errors.Is(err, mcbp.StatusManifestAhead) {
		if has, unknown := at.Manifest(ctx); unknown == nil && has.UID > c.UID {
			return ManifestSet{Newer: true}, nil
		}
	}
	return result, err
}

// Compact makes the engine compact a vbucket's file and purge tombstones from before Purge.
type Compact struct {
	VB    uint16    `json:"vb"`
	Purge time.Time `json:"purge"`
}

// Compacted is the answer to [Compact]: the size of the file before and after.
type Compacted struct {
	Before uint64 `json:"before"`
	After  uint64 `json:"after"`
}

// Do implements [Command].
func (c Compact) Do(ctx context.Context, at Engine) (result Compacted, err error) {
	if result.Before, err = at.FileSize(ctx, c.VB); err != nil {
		return result, err
	}
	if err := at.Compact(ctx, c.VB, c.Purge); err != nil {
		return result, err
	}
	result.After, err = at.FileSize(ctx, c.VB)
	return result, err
}
