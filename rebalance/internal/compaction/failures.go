package compaction

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
)

// ErrNoRoom is the cause of a [Failure] if the compaction wasn't even started.
var ErrNoRoom = errors.New("the free disk space is less than twice the file's live data")

// lastingFailures is how many compactions of a file must fail in a row before the failure is
// reported. A single failure may just be due to a restart of the engine.
const lastingFailures = 2

// Failure is a file whose compactions keep failing, most recently with Err.
type Failure struct {
	Node string
	VB   uint16
	Err  error

	times int
}

// failures has the files whose last compaction has failed. The zero value has none.
type failures struct {
	mu     sync.Mutex
	byFile map[compactFile]Failure
}

// Failing returns the failures of a bucket, sorted by node and vbucket.
func (c *Compactor) Failing(bucket string) (failing []Failure) {
	c.failures.mu.Lock()
	defer c.failures.mu.Unlock()
	for file, f := range c.failures.byFile {
		if file.Bucket == bucket && f.times >= lastingFailures {
			failing = append(failing, f)
		}
	}
	slices.SortFunc(failing, func(a, b Failure) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.VB, b.VB)) })
	return failing
}

// record records the result of a compaction.
func (f *failures) record(file compactFile, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.byFile, file)
		return
	}
	if f.byFile == nil {
		f.byFile = map[compactFile]Failure{}
	}
	f.byFile[file] = Failure{file.Node, file.VB, err, f.byFile[file].times + 1}
}

// retain keeps only the failures of files that still need compacting, according to the given
// listing. The second argument is the default fragmentation threshold.
func (f *failures) retain(listed []found, threshold int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.byFile, func(file compactFile, _ Failure) bool {
		return !slices.ContainsFunc(listed, func(l found) bool {
			return l.at == file.bucketOnNode && isFragmented(l.files[file.VB], cmp.Or(l.threshold, threshold))
		})
	})
}
