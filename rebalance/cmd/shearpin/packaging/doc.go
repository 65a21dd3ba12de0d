// Package packaging has the files that ship with the command: systemd units, a Debian package, a
// container, alert rules and a dashboard. docs/install.md says how to use them. It is its own
// module because promtool, which tests the rules, has large dependencies.
//
// Each test needs the program that reads the file: dpkg, systemd-analyze, mandoc, zsh or fish.
package packaging
