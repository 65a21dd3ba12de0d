// Package compat tests backward compatibility: programs, commands and data from earlier releases
// must still work as they did.
//
//   - testdata/api.txt lists the exported names that the manual of the last release shows, with
//     their types, and testdata/examples.txt what the documentation's examples print.
//   - testdata/session holds recorded sessions with the shearpin command: what was typed and sent,
//     and the exit statuses, HTTP statuses and JSON that came back.
//   - testdata/stored are archives of what a manager and its nodes had stored; testdata/json are
//     plans, reports and events that programs keep. The current code must be able to read
//     everything in them.
//   - testdata/settings has a store with settings that only commands can make.
//   - testdata/agents is a session whose manager and agents may be of different releases.
//
// The sessions give the answers of release 1.4, and each archive was recorded at the release that
// introduced its format. Configuration keys, the folder of init, the records of gaps and the layout
// in etcd are recorded beside their packages. Do not adapt a recording to a change: if it fails,
// programs and clusters in use would fail too. The only exception is the correction of a wrong
// result; say so in the commit.
//
// # Recording
//
// To list a release's names, use a worktree of that release:
//
//	go test -tags long ./test/compat -run TestTheNamesInTheManualAreKept -released ../released
//
// Record sessions with the released command, at least twice, so that whatever differs between runs
// is left out:
//
//	git worktree add ../released COMMIT # from docs/upgrading.md
//	(cd ../released && go build -o /tmp/shearpin ./rebalance/cmd/shearpin)
//	go test -tags long ./test/compat -run TestSessions/NAME -shearpin /tmp/shearpin -rewrite
//
// The session "stored" also writes the archive, one per storage format:
//
//	go test -tags long ./test/compat -run TestSessions/stored -shearpin /tmp/shearpin -keep testdata/stored/format1.tar.gz
//
// The format 2 archive is the format 1 archive with the manager's store recreated by store.Backup
// and store.Restore. The format 4 archive is made from format 3; its nodes had agents, which have
// since exited.
//
// The text file beside an archive lists what its nodes hold. To record it, copy this folder into
// the released source and run TestNodes there.
//
// # Agents
//
// A manager works with agents of the release before its own, and the other way round. The tests
// build that release if git has its commit. To name one, or a command:
//
//	go test -tags long ./test/compat -run TestNeighbouringReleases -neighbour 1.4
package compat
