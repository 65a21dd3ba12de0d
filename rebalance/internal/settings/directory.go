package settings

import "regexp"

// afterDeletion matches the end of a path such as "data/after-0a1b2c3d". If a new bucket has the
// name of a deleted one, the manager puts it in such a subdirectory, so that it doesn't pick up
// files that the deleted bucket has left behind.
var afterDeletion = regexp.MustCompile(`(/after-[0-9a-f]+)+$`)

// GivenDirectory takes a bucket's actual directory, and returns the directory that was asked for
// when the bucket was created. It removes the suffix that the manager adds when a bucket's name is
// used again.
func GivenDirectory(actual string) string { return afterDeletion.ReplaceAllString(actual, "") }
