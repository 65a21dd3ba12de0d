package settings

import "regexp"

// afterDeletion matches the end of a path such as "data/after-0a1b2c3d". If a new bucket has the
// name of a deleted one, the manager puts it in such a subdirectory, so that it doesn't pick up
// files that the deleted bucket has left behind.
var afterDeletion = regexp.MustCompile(`(/after-[0-9a-f]+)+$`)

// GivenDirectory returns the directory that was requested when a bucket was created, given the one
// that the bucket really uses. They differ if the bucket reuses the name of a deleted bucket,
// because the manager then puts it in a subdirectory.
func GivenDirectory(actual string) string { return afterDeletion.ReplaceAllString(actual, "") }
