package engineconn

import (
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// ErrLoading means that a bucket cannot be used yet.
var ErrLoading = fmt.Errorf("the bucket is still being read from disk: %w", mcbp.StatusTemporaryFailure)

// ErrWarmupOOM means that a bucket could not load all its keys, so clients must not be admitted;
// see [kv.Warmup].OutOfMemory.
var ErrWarmupOOM = errors.New("the engine ran out of memory while it loaded the bucket's keys from disk")

// WarmedUp returns nil if a bucket has been loaded from disk, and a temporary failure otherwise.
func WarmedUp(ctx context.Context, bucket KV) error {
	warm, err := bucket.Warm(ctx)
	if err == nil && !warm {
		return ErrLoading
	}
	return err
}

// WithoutBucket reports whether a node answered but does not have the bucket, or has only its map.
func WithoutBucket(err error) bool {
	var refused *kv.ConnectError
	return (errors.As(err, &refused) && refused.Step == kv.StepSelectBucket && errors.Is(refused, mcbp.StatusKeyNotFound)) ||
		errors.Is(err, mcbp.StatusConfigOnly)
}

// NotOffered reports whether a node does not support a statistic.
func NotOffered(err error) bool {
	return errors.Is(err, mcbp.StatusKeyNotFound) || errors.Is(err, mcbp.StatusInvalid) ||
		errors.Is(err, mcbp.StatusUnknownCommand) || errors.Is(err, mcbp.StatusNotSupported)
}

// ErrWrongAnswer means that an answer has an unexpected type: a bug in this program, or in the data
// that it has stored.
var ErrWrongAnswer = errors.New("the response has an unexpected type")
