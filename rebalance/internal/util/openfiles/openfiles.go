// Package openfiles reads a process's limit on open files. The package's systemd units raise that
// limit, but container runtimes and other service managers may leave it at 1,024.
package openfiles

// Enough is the limit from which on no connection limit has to be adapted.
const Enough = 16384

// Advice says how to raise the limit.
const Advice = "raise the hard limit on open files (ulimit -Hn, or nofile) to 200000"

// Share lowers a port's limit on connections to a quarter of the process's descriptors, so that its
// clients can't keep the process from its nodes and its store.
func Share(connections int) int {
	if files := Limit(); files > 0 {
		return int(min(uint64(connections), files/4))
	}
	return connections
}
