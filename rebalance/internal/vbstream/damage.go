package vbstream

import (
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file knows what an engine does with a stream if it can't read a document from disk.

// IsUnreadable reports whether a node has ended a stream because it couldn't read its file.
func IsUnreadable(err error) bool {
	ended, ok := errors.AsType[*EndedError](err)
	return ok && ended.Reason == mcbp.EndBackfillFailed
}

// SkipsUnreadable reports whether engines of a version skip a document that they can't read, and
// end the stream as if it were complete (MB-62727). Other engines end the stream with an error.
// Builds without a version call themselves 0.0.0, and are assumed not to skip.
func SkipsUnreadable(version string) bool {
	var major, minor, patch int
	_, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch)
	return err == nil && major > 0 && slices.Compare([]int{major, minor, patch}, []int{7, 6, 4}) < 0
}

// SkipWarning is the warning for operators about engines for which [SkipsUnreadable] returns true.
const SkipWarning = "engines before 7.6.4 hide documents that they can't read from disk, so moves and backups need an extra pass to check"
