// Package hosts tests what Shearpin ships: the Debian package, its units, and the files and
// commands of `shearpin init --host`, on Debian hosts with a real systemd and sshd. The commands
// are read from the manual.
//
// The hosts are systemd-nspawn containers. The test process is the operator's machine. It moves
// into namespaces of its own, where its only network is a bridge to the hosts, so nothing can reach
// or be reached from outside, and no host outlives it.
//
// The tests need root, loop devices, debootstrap, systemd-container, iproute2, e2fsprogs and
// openssh-client:
//
//	go -C test/hosts test -timeout 2h [-engine /opt/couchbase/bin/memcached] [-package FILE.deb] [-etcd-package FILE.deb]
//		[-release-package FILE.deb] [-node-modules DIR]
//
// The tests of monitoring and alerts also need prometheus on the PATH, and that of the backups'
// copy needs Debian's restic. They are skipped without them.
//
// The hosts' base system is downloaded once, into the user's cache folder.
package hosts
