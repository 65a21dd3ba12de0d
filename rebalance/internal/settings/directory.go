package settings

import "regexp"

// afterDeletion matches the suffix that the manager appends to the directory of a bucket whose name
// was used before.
var afterDeletion = regexp.MustCompile(`(/after-[0-9a-f]+)+$`)

// GivenDirectory returns the directory that was asked for when a bucket was created, given the one
// that the bucket has.
func GivenDirectory(actual string) string { return afterDeletion.ReplaceAllString(actual, "") }
