package enginecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Create creates the bucket unless it exists. It does not admit clients: the vbuckets have their
// states from disk, so some may be active although another node has taken over. [CreateBucket]
// waits until the bucket can be used.
type Create struct {
	Bucket string `json:"bucket"`
	Config string `json:"config"`
	// HasManifest means that Config includes the bucket's collections manifest. The manager doesn't
	// send such a Create while its manifest may be outdated, because the engine would drop any
	// collection that the manifest lacks.
	HasManifest bool `json:"-"`
}

// Created is the answer to [Create].
type Created struct {
	// Found means that the bucket already existed.
	Found bool `json:"found,omitempty"`
	// Loading means that the bucket is still being read from disk.
	Loading bool `json:"loading,omitempty"`
	// State is set if the bucket cannot be used. It is the engine's name for the bucket's state,
	// such as paused.
	State string `json:"state,omitempty"`
	// VBuckets and Map describe a bucket that already existed. VBuckets is the number of vbuckets
	// that it is configured for, or 0 if the engine doesn't report that. Map is the vbucket map
	// that was last published to the engine.
	VBuckets int    `json:"vbuckets,omitempty"`
	Map      []byte `json:"map,omitempty"`
}

const (
	// createInterval is the time between two attempts to create or select a bucket.
	createInterval = 50 * time.Millisecond
	// createTimeout limits how long one [Create] command retries after temporary failures. It is
	// short so that the command can't go on to create a bucket long after its sender has given up.
	createTimeout = time.Second
)

// CreateBucket creates a bucket on a node, unless it already exists. It then waits until the engine
// has loaded the bucket from disk.
func CreateBucket(ctx context.Context, send Send, node string, c Create) (created Created, err error) {
	var last error
	for answered, found := false, false; ; {
		created, err = Ask(ctx, send, 0, node, c.Bucket, c)
		if err == nil && !answered { // later attempts would find the bucket that the first one created
			answered, found = true, created.Found
		}
		created.Found = found
		if err == nil && created.Loading {
			err = engineconn.ErrLoading
		}
		switch {
		case ctx.Err() == nil && errors.Is(err, mcbp.StatusTemporaryFailure):
			last = err
		case last != nil && ctx.Err() != nil && errors.Is(err, context.Cause(ctx)): // the last attempt was cut off
			return created, last
		default:
			return created, err
		}
	}
}

// Do implements [Command].
func (c Create) Do(ctx context.Context, at Engine) (created Created, err error) {
	server, err := at.Server()
	if err != nil {
		return created, err
	}
	began := time.Now()
	until := began.Add(createTimeout)
	// Give the bucket a random ID, which lets us detect later whether the engine has restarted.
	// Each attempt needs a new ID, because the engine may have restarted since the previous
	// attempt.
	err = retryTemporary(ctx, until, func() error { return server.CreateBucket(ctx, c.Bucket, engineconn.NewIncarnationID()+c.Config) })
	if created.Found = errors.Is(err, mcbp.StatusKeyExists); err != nil && !created.Found {
		if refused, ok := errors.AsType[*kv.StatusError](err); ok && refused.Status == mcbp.StatusNotStored && refused.Message == "" {
			refused.Message = c.whyNotStored(ctx, at.Meter, began)
		}
		return created, err
	}
	if !created.Found {
		at.Reset() // otherwise the connection would back off, because it failed to select the bucket earlier
	}
	var state *stateError
	switch err = checkUsable(ctx, server, at, c.Bucket, until); {
	case errors.As(err, &state):
		created.State = state.state
		return created, nil
	case errors.Is(err, mcbp.StatusTemporaryFailure):
		created.Loading = true
		return created, nil
	case err != nil || !created.Found:
		return created, err
	}
	err = retryTemporary(ctx, until, func() error { return created.read(ctx, at) })
	return created, err
}

// whyNotStored returns the reason for a failed creation. Engines leave the reason out of their
// answer, but print it in their output a moment later.
func (c Create) whyNotStored(ctx context.Context, meter *hoststat.Meter, began time.Time) string {
	ctx, cancel := context.WithTimeout(ctx, createTimeout)
	defer cancel()
	for meter != nil && ctx.Err() == nil {
		why := meter.CreateError(began)
		if strings.Contains(why, strconv.Quote(c.Bucket)) || strings.Contains(why, "["+c.Bucket+"]") { // as 8.0 and 7.6 print the name
			return printable.Line(why)
		}
		timing.Sleep(ctx, createInterval)
	}
	return "the engine could not create the bucket, and its log says why"
}

// read fills in the bucket's number of vbuckets and its published map, for a [Create] command that
// has found the bucket already there. With these, the sender can check that it isn't another bucket
// with the same name.
func (c *Created) read(ctx context.Context, at Engine) error {
	config, err := stat.Read(ctx, at, "config", stat.VBuckets)
	vbuckets, unreadable := config.Parse(stat.VBuckets)
	if unreadable != nil {
		return fmt.Errorf("number of vbuckets: %w", unreadable)
	}
	c.VBuckets = int(vbuckets)
	if err != nil && !engineconn.NotOffered(err) {
		return err
	}
	c.Map, err = at.ClusterConfig(ctx)
	if errors.As(err, new(mcbp.Status)) && !errors.Is(err, mcbp.StatusTemporaryFailure) { // the bucket has no map
		err = nil
	}
	return err
}

// retryTemporary retries f while it fails temporarily, because the bucket is being created, deleted
// or loaded.
func retryTemporary(ctx context.Context, until time.Time, f func() error) error {
	for {
		err := f()
		if !errors.Is(err, mcbp.StatusTemporaryFailure) || !time.Now().Before(until) || !timing.Sleep(ctx, createInterval) {
			return err
		}
	}
}

// stateError means that a node has a bucket that cannot be used.
type stateError struct{ state string }

func (e *stateError) Error() string { return "the bucket is " + e.state }

// checkUsable returns nil if a bucket has been loaded from disk. A node gives the same error
// whether the bucket does not exist, is still being created, or is paused. So after that error,
// checkUsable asks for the bucket's state to find out which case applies.
func checkUsable(ctx context.Context, server, bucket engineconn.KV, name string, until time.Time) error {
	return retryTemporary(ctx, until, func() error {
		err := engineconn.WarmedUp(ctx, bucket)
		if !engineconn.WithoutBucket(err) {
			return err
		}
		state, unknown := server.BucketState(ctx, name)
		switch {
		case unknown != nil:
			return unknown
		case state == "", state == engineconn.MapOnly:
			return err
		case state == kv.BucketPaused, state == kv.BucketPausing:
			return &stateError{state}
		}
		return fmt.Errorf("the bucket is %s: %w", state, mcbp.StatusTemporaryFailure)
	})
}

// DeleteEmpty deletes the bucket if it has neither copies nor a map. A bucket that was opened from
// existing files is kept.
type DeleteEmpty struct {
	Bucket string `json:"bucket"`
}

// Do implements [Command].
func (c DeleteEmpty) Do(ctx context.Context, at Engine) (none None, err error) {
	copies, err := at.VBucketStates(ctx)
	if err != nil || len(copies) > 0 {
		return none, err
	}
	published, err := at.ClusterConfig(ctx)
	if (err != nil && !errors.As(err, new(mcbp.Status))) || uuidOf(published, c.Bucket) != "" {
		return none, err
	}
	server, err := at.Server()
	if err != nil {
		return none, err
	}
	return none, server.DeleteBucket(ctx, c.Bucket)
}

// Unload unloads a bucket from the engine, but keeps its files. It is needed if the bucket was
// loaded while the disk was full, because the bucket then refuses clients until it is loaded again.
//
// A bucket gets a new ID each time that it is loaded. The command does nothing unless the current
// ID equals the field Load.
type Unload struct {
	Bucket string `json:"bucket"`
	Load   string `json:"load"`
}

// Do implements [Command].
func (c Unload) Do(ctx context.Context, at Engine) (none None, err error) {
	pinned, incarnation, err := at.Pin(ctx)
	if engineconn.WithoutBucket(err) {
		return none, nil
	} else if err != nil || incarnation != c.Load {
		return none, err
	}
	defer at.Reset() // the connection is left without a bucket
	// Unload the bucket over the connection that has just confirmed its ID. A new connection could
	// reach a restarted engine, whose bucket must stay loaded.
	//
	// The engine treats a forced unload as a crash, so the next load adds the failover log entries
	// that couldn't be written while the disk was full.
	return none, pinned.DeleteBucket(ctx, c.Bucket)
}

// uuidOf returns the UUID in a bucket's map, or "" if text is not the map of this bucket.
func uuidOf(text []byte, bucket string) string {
	var published struct{ Name, UUID string }
	if json.Unmarshal(text, &published) != nil || published.Name != bucket {
		return ""
	}
	return published.UUID
}

// SetQuota sets the bucket's memory quota in bytes.
type SetQuota struct {
	Bytes int64 `json:"bytes"`
}

// Do implements [Command].
func (c SetQuota) Do(ctx context.Context, at Engine) (none None, err error) {
	return none, at.SetQuota(ctx, c.Bytes)
}

// SetParam changes a parameter of the bucket, as [kv.Client.SetParam] does.
type SetParam struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Do implements [Command].
func (c SetParam) Do(ctx context.Context, at Engine) (none None, err error) {
	client, err := at.Client(ctx)
	if err != nil {
		return none, err
	}
	return none, client.SetParam(ctx, c.Key, c.Value)
}
