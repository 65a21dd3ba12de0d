package settings

import "regexp"

// afterDeletion matches the suffix that the manager appends to the directory of a bucket whose name
// was used before.
var afterDeletion = regexp.MustCompile(`(/after-[0-9a-f]+)+$`)

// GivenDirectory takes a bucket's actual directory, and returns the directory that was asked for
// when the bucket was created. It removes the suffix that the manager adds when a bucket's name is
// used again.
func GivenDirectory(actual string) string { return afterDeletion.ReplaceAllString(actual, "") }
