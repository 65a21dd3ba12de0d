package enginecmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// ReadFileSupport asks whether an engine can send and receive vbuckets as whole files. Set Bucket
// if the command is sent for a particular bucket, so that the bucket's storage settings are checked
// too.
type ReadFileSupport struct {
	Bucket bool `json:"bucket,omitempty"`
}

// FileSupport is the answer to [ReadFileSupport]. It gives the reason why the engine can't take
// part in file copies at all, and the reason why it can't download files. An empty reason means
// that the engine can.
type FileSupport struct {
	NoFiles     string `json:"no_files,omitempty"`
	NoDownloads string `json:"no_downloads,omitempty"`
}

// Do implements [Command].
func (c ReadFileSupport) Do(ctx context.Context, at Engine) (support FileSupport, err error) {
	engine, err := at.Client(ctx)
	if err != nil {
		return support, err
	}
	version, err := engine.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpVersion})
	if err != nil {
		return support, err
	}
	if status := version.Status(); status != mcbp.StatusSuccess { // as it is if the engine only has the bucket's map
		return support, &kv.StatusError{Op: mcbp.OpVersion, Status: status}
	}
	if !strings.HasPrefix(string(version.Value()), "8.0.") { // later versions use different commands
		return FileSupport{NoFiles: fmt.Sprintf("the engine has version %.40q, and 8.0 is needed", version.Value())}, nil
	}
	if c.Bucket {
		config, err := stat.Read(ctx, engine, "config")
		if err != nil {
			return support, err
		}
		switch {
		case !config.IsPersistent() || !config.IsCouchstore():
			return FileSupport{NoFiles: "the bucket has no Couchstore files"}, nil
		case !config.HasFullEviction():
			return FileSupport{NoFiles: "the engine does not use full eviction for the bucket"}, nil
		}
	}
	limit, err := engineconn.DownloadLimit(ctx, engine)
	if refusal := engine.CheckDownload(); refusal != nil {
		support.NoDownloads = refusal.Error()
	} else if limit == 0 {
		support.NoDownloads = "the engine has fewer than two AuxIO threads"
	}
	return support, err
}

// CountDownloads asks how many files of the bucket an engine is downloading.
type CountDownloads struct{}

// Do implements [Command].
func (CountDownloads) Do(ctx context.Context, at Engine) (int, error) {
	engine, err := at.Client(ctx)
	if err != nil {
		return 0, err
	}
	n, err := engineconn.RunningDownloads(ctx, engine)
	return n, unlessNotOffered(err)
}

// ReleaseSnapshots deletes the bucket's file snapshots, except for running downloads. The answer is
// the number of deleted snapshots.
type ReleaseSnapshots struct{}

// Do implements [Command].
func (ReleaseSnapshots) Do(ctx context.Context, at Engine) (released int, err error) {
	var all map[uint16]kv.Snapshot
	engine, err := at.Client(ctx)
	if err == nil {
		all, err = engine.Snapshots(ctx)
	}
	if engineconn.NotOffered(err) {
		return 0, nil
	}
	for vb, snapshot := range all {
		if snapshot.Status == kv.SnapshotRunning {
			continue
		}
		if err := engine.ReleaseSnapshot(ctx, vb); err != nil {
			return released, err
		}
		released++
	}
	return released, err
}
