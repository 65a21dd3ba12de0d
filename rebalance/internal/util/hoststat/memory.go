package hoststat

import (
	"cmp"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// hierarchy says where to find one kind of cgroup memory limit, and the current usage. The names of
// the directories, files and keys differ between cgroups v1 and v2.
type hierarchy struct {
	// controller is as in /proc/self/cgroup.
	controller, mount, limit, usage string
	// cache lists the entries of memory.stat that add up to the size of the page cache.
	cache [2]string
}

var hierarchies = []hierarchy{
	{"", "sys/fs/cgroup", "memory.max", "memory.current", [2]string{"active_file", "inactive_file"}},
	// Above memory.high, which systemd calls MemoryHigh, the kernel throttles a process so heavily
	// that it becomes unusable.
	{"", "sys/fs/cgroup", "memory.high", "memory.current", [2]string{"active_file", "inactive_file"}},
	{
		"memory", "sys/fs/cgroup/memory", "memory.limit_in_bytes",
		"memory.usage_in_bytes",
		[2]string{"total_active_file", "total_inactive_file"},
	},
}

// unlimited is the threshold for treating a limit as absent. cgroups v1 shows an even larger number
// if there is no limit.
const unlimited = 1 << 60

// memory returns the total and the free memory that another process can use on Linux, given the
// content of that process's /proc/self/cgroup. The result is the machine's memory, capped by the
// limits of the process's cgroup and its ancestors. The page cache counts as free. Unreadable files
// are skipped, such as /proc/meminfo under ProcSubset=pid.
//
// A limit on the root cgroup is ignored. The root only appears to have one if the caller runs in a
// container. That limit belongs to the caller's container, and the other process may run in a
// different one.
func memory(root fs.FS, cgroups string) (space Space) {
	machine := numbers(root, "proc/meminfo")
	if available, known := machine["MemAvailable:"]; known {
		space = Space{Size: machine["MemTotal:"] << 10, Free: available << 10}
	}
	for _, h := range hierarchies {
		for group := h.group(cgroups); group != "/"; group = path.Dir(group) {
			space = space.narrow(h.measure(root, group))
		}
	}
	return space
}

// containerMemory returns the memory limit of the container in which this process runs. Inside a
// container, the container's own cgroup appears as the root of the hierarchy, so it reads the limit
// of the root.
func containerMemory(root fs.FS) (space Space) {
	for _, h := range hierarchies {
		space = space.narrow(h.measure(root, "/"))
	}
	return space
}

// narrow combines two memory limits that both apply, s and other. It returns the smaller size and
// the smaller free amount. A limit with the size 0 is unknown, and is ignored.
func (s Space) narrow(other Space) Space {
	if s.Size == 0 || other.Size == 0 {
		return cmp.Or(s, other)
	}
	return Space{Size: min(s.Size, other.Size), Free: min(s.Free, other.Free)}
}

// measure returns the zero value if the cgroup has no limit.
func (h hierarchy) measure(root fs.FS, group string) Space {
	dir := path.Join(h.mount, group)
	limit := numbers(root, path.Join(dir, h.limit))[""]
	if limit == 0 || limit >= unlimited {
		return Space{}
	}
	stat, used := numbers(root, path.Join(dir, "memory.stat")), numbers(root, path.Join(dir, h.usage))[""]
	used -= min(used, stat[h.cache[0]]+stat[h.cache[1]])
	return Space{Size: limit, Free: limit - min(limit, used)}
}

// group takes the content of a process's /proc/self/cgroup, and returns the path of that process's
// cgroup in this hierarchy. It returns "/" if none is listed.
func (h hierarchy) group(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		if fields := strings.SplitN(strings.TrimSpace(line), ":", 3); len(fields) == 3 &&
			slices.Contains(strings.Split(fields[1], ","), h.controller) {
			return path.Join("/", fields[2])
		}
	}
	return "/"
}

// numbers reads a file whose lines have a key and a number. A number on its own has the key "".
func numbers(root fs.FS, name string) map[string]uint64 {
	all := map[string]uint64{}
	text, _ := fs.ReadFile(root, name) // most of these files don't exist on a given machine
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) == 1 {
			fields = []string{"", fields[0]}
		}
		if len(fields) < 2 {
			continue
		}
		if n, err := strconv.ParseUint(fields[1], 10, 64); err == nil {
			all[fields[0]] = n
		}
	}
	return all
}
