package engineconn

import (
	"context"
	"strconv"

	"github.com/shearpin/shearpin/dcp/kv"
)

// DownloadLimit returns how many files an engine may download at the same time. One AuxIO thread
// must stay free to serve other engines, or two engines that download from each other hang until
// one is restarted.
func DownloadLimit(ctx context.Context, engine *kv.Client) (int, error) {
	threads := 0
	err := engine.Stats(ctx, "threads", func(key, value string) {
		if key == "num_auxio_threads_actual" {
			threads, _ = strconv.Atoi(value) // an unreadable value gives 0, which disables downloads
		}
	})
	return max(threads-1, 0), err
}

// RunningDownloads counts the bucket's downloads on an engine, no matter who has started them.
func RunningDownloads(ctx context.Context, engine *kv.Client) (n int, err error) {
	all, err := engine.Snapshots(ctx)
	for _, snapshot := range all {
		if snapshot.Status == kv.SnapshotRunning {
			n++
		}
	}
	return n, err
}
