// Package release names the release that this source belongs to.
package release

// Version is the release number. This is its only definition: the command, the agents and the
// Debian package all take it from here. A new version needs a row in docs/upgrading.md.
const Version = "1.5"

// Name is how managers and agents report their release.
const Name = "shearpin " + Version
