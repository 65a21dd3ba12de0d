// Package openfiles reads a process's limit on open files. Shearpin's systemd units raise that
// limit, but container runtimes and other service managers may leave it at 1,024.
package openfiles

// Enough is a limit on open files that leaves room for the default numbers of connections. With
// fewer files, the connection limits may have to be lowered to fit.
const Enough = 16384

// Advice says how to raise the limit.
const Advice = "raise the hard limit on open files (ulimit -Hn, or nofile) to 200000"

// Share caps a port's limit on connections at a quarter of the process's file descriptors.
// Otherwise the port's clients could use up the descriptors that the process needs to reach its
// nodes and its store.
func Share(connections int) int {
	if files := Limit(); files > 0 {
		return int(min(uint64(connections), files/4))
	}
	return connections
}
