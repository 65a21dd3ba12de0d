package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Summary describes a backup.
type Summary struct {
	Number int `json:"backup"`
	// State is complete, unfinished or damaged. A backup is damaged if it needs a damaged file,
	// even a file of an earlier backup.
	State string `json:"state"`
	// Kind is full, incremental or diverged. Kind and the following fields are empty if the index
	// can't be read.
	Kind   string `json:"kind,omitempty"`
	Bucket string `json:"bucket,omitempty"`
	// UUID distinguishes the bucket from others of the same name.
	UUID string `json:"uuid,omitempty"`
	// Node is the node that the diverged changes came from.
	Node     string    `json:"node,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Finished time.Time `json:"finished,omitzero"`
	// Changes counts versions and deletions in the backup's own files, and Bytes is the size of
	// those files.
	Changes int   `json:"changes"`
	Bytes   int64 `json:"bytes"`
	// RolledBack is how many vbuckets an incremental backup had to read in full.
	RolledBack int      `json:"rolled_back"`
	Problems   []string `json:"problems,omitempty"`
}

// States of a backup.
const (
	Complete   = "complete"
	Unfinished = "unfinished"
	Damaged    = "damaged"
)

func summaryOf(e entry) Summary {
	s, x := Summary{Number: e.number, State: Complete}, e.index
	if e.isUnfinished() {
		s.State = Unfinished
	}
	switch {
	case x == nil:
		return s
	case x.Node != "":
		s.Kind = "diverged"
	case x.Parent == "":
		s.Kind = "full"
	default:
		s.Kind = "incremental"
	}
	s.Bucket = x.Bucket
	s.UUID = x.UUID
	s.Node = x.Node
	s.Started = x.Started
	s.Finished = x.Finished
	for _, v := range x.VBuckets {
		if v.Full && x.Parent != "" {
			s.RolledBack++
		}
		for _, f := range v.Files {
			s.Changes += f.Changes
			s.Bytes += f.Bytes
		}
	}
	return s
}

// checkChain checks the files of a chain, and returns the first problem.
func checkChain(ctx context.Context, c chain, check func(locatedFile) error, progress Progress) error {
	job := func(_ context.Context, f locatedFile) error { return check(f) }
	return inParallel(ctx, progress, "checking files", c.allFiles(), func() func(context.Context, locatedFile) error { return job })
}

// List describes the backups in a folder, the oldest first. It notices files that are missing or
// have the wrong size, but doesn't read them.
func List(ctx context.Context, folder string) ([]Summary, error) {
	return list(ctx, folder, checkSize, nil)
}

// Check is like [List], but also compares every file with its checksum.
func Check(ctx context.Context, folder string, progress Progress) ([]Summary, error) {
	return list(ctx, folder, checkContent, progress)
}

func list(ctx context.Context, folder string, check func(locatedFile) error, progress Progress) ([]Summary, error) {
	entries, err := scanSome(folder)
	if err != nil {
		return nil, err
	}
	var files []locatedFile
	for _, e := range entries {
		if e.complete() {
			files = append(files, chain{e}.allFiles()...)
		}
	}
	verdicts, err := checkAll(ctx, files, check, progress)
	if err != nil {
		return nil, err
	}
	summaries := make([]Summary, len(entries))
	for at, e := range entries {
		s := summaryOf(e)
		if !e.isUnfinished() {
			c, err := chainOf(entries[:at+1])
			if err != nil {
				s.Problems = []string{err.Error()}
			} else if len(verdicts) > 0 { // going through the files of every chain takes long in a folder with many increments
				for _, f := range c.allFiles() {
					if problem := verdicts[f.path]; problem != nil {
						s.Problems = append(s.Problems, problem.Error())
					}
				}
			}
		}
		if s.Problems != nil {
			s.State = Damaged
		}
		summaries[at] = s
	}
	return summaries, nil
}

// ErrNoBackups means that a folder has no backups, not even an unfinished one.
var ErrNoBackups = errors.New("no backups")

// scanSome is like [scan], but fails if the folder has no backups.
func scanSome(folder string) ([]entry, error) {
	entries, err := scan(folder)
	if err == nil && len(entries) == 0 {
		err = fmt.Errorf("%s has %w", folder, ErrNoBackups)
		if _, absent := os.Stat(filepath.Join(folder, "buckets")); absent == nil {
			err = fmt.Errorf("%w of its own; those of a bucket are in %s", err, filepath.Join(folder, "buckets", "NAME"))
		}
	}
	return entries, err
}

// checkAll checks all of the files, and returns the error for each one that fails, keyed by its
// path.
func checkAll(ctx context.Context, files []locatedFile, check func(locatedFile) error, progress Progress) (map[string]error, error) {
	var mu sync.Mutex
	verdicts := map[string]error{}
	job := func(_ context.Context, f locatedFile) error {
		if err := check(f); err != nil {
			mu.Lock()
			defer mu.Unlock()
			verdicts[f.path] = err
		}
		return nil
	}
	err := inParallel(ctx, progress, "checking files", files, func() func(context.Context, locatedFile) error { return job })
	return verdicts, err
}
