package engine

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// While a copy is being read, its engine has to keep the vbucket's new changes in memory. Once they
// fill the bucket's quota for checkpoints, it refuses writes to all vbuckets. So a reading ends at
// the mark where the engine would otherwise drop its cursor. The engine frees everything else at
// that mark, so it only stays above it if it really is short of memory.

const (
	// checkpointInterval is the time between two checks. Most readings end before the first.
	checkpointInterval = time.Second
	checkpointTimeout  = 30 * time.Second
)

var errCheckpointsFull = errors.New("the engine is short of memory for the changes that arrive meanwhile")

// watchCheckpoints returns the reason why a reading of the bucket has to end.
func (d direct) watchCheckpoints(ctx context.Context, bucket string) error {
	if !timing.Sleep(ctx, checkpointInterval) {
		return context.Cause(ctx)
	}
	client, err := kv.Connect(ctx, d.endpoint, bucket)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	for {
		if err := requireCheckpointRoom(ctx, client); err != nil {
			return err
		}
		if !timing.Sleep(ctx, checkpointInterval) {
			return context.Cause(ctx)
		}
	}
}

func requireCheckpointRoom(ctx context.Context, client *kv.Client) error {
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	var used, mark uint64
	var malformed error
	wanted := map[string]*uint64{"ep_checkpoint_memory": &used, "ep_checkpoint_memory_recovery_upper_mark_bytes": &mark}
	err := client.Stats(ctx, "", func(key, value string) {
		if number := wanted[key]; number != nil && malformed == nil {
			*number, malformed = strconv.ParseUint(value, 10, 64)
		}
	})
	if err := errors.Join(err, malformed); err != nil {
		return fmt.Errorf("checking the engine's memory: %w", err)
	}
	if mark > 0 && used >= mark { // embedded nodes have no such quota
		return errCheckpointsFull
	}
	return nil
}
