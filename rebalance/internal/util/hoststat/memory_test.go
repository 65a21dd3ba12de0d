package hoststat

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/assert"
)

func TestMemoryLimitIsMinimumOfMachineAndCgroups(t *testing.T) {
	const (
		meminfo = "MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  6 kB\n"
		slice   = "sys/fs/cgroup/system.slice/"
		unit    = slice + "engine.service/"
		v1      = "sys/fs/cgroup/memory/"
	)
	for name, test := range map[string]struct {
		files map[string]string
		want  Space
	}{
		"no limit":            {map[string]string{"proc/meminfo": meminfo, unit + "memory.max": "max\n"}, Space{Size: 8192, Free: 6144}},
		"nothing can be read": {nil, Space{}},
		"the page cache is free": {map[string]string{
			"proc/meminfo": meminfo, unit + "memory.max": "4000\n", unit + "memory.current": "3900\n",
			unit + "memory.stat": "anon 900\nactive_file 1000\ninactive_file 2000\n",
		}, Space{Size: 4000, Free: 3100}},
		"MemoryHigh is lower": {
			map[string]string{unit + "memory.max": "4000\n", unit + "memory.high": "3000\n", unit + "memory.current": "500\n"},
			Space{Size: 3000, Free: 2500},
		},
		"the slice has a limit": {
			map[string]string{"proc/meminfo": meminfo, slice + "memory.max": "3000\n", slice + "memory.current": "3001\n"},
			Space{Size: 3000},
		},
		"another unit has a limit": {
			map[string]string{"proc/meminfo": meminfo, slice + "agent.service/memory.max": "1000\n"}, Space{Size: 8192, Free: 6144},
		},
		"a limit above the machine's": {
			map[string]string{"proc/meminfo": meminfo, unit + "memory.max": "99999\n"}, Space{Size: 8192, Free: 6144},
		},
		"the agent's own container has a limit": {
			map[string]string{"proc/meminfo": meminfo, "sys/fs/cgroup/memory.max": "2000\n", v1 + "memory.limit_in_bytes": "2000\n"},
			Space{Size: 8192, Free: 6144},
		},
		"v1": {map[string]string{
			v1 + "memory.limit_in_bytes":     "9223372036854771712\n",
			v1 + "old/memory.limit_in_bytes": "2000\n", v1 + "old/memory.usage_in_bytes": "900\n",
			v1 + "old/memory.stat": "total_inactive_file 400\n",
		}, Space{Size: 2000, Free: 1500}},
		"v1 without a limit": {map[string]string{v1 + "memory.limit_in_bytes": "9223372036854771712\n"}, Space{}},
	} {
		root := fstest.MapFS{}
		for path, text := range test.files {
			root[path] = &fstest.MapFile{Data: []byte(text)}
		}
		assert.Equal(t, test.want, memory(root, "4:cpu,memory:/old\n0::/system.slice/engine.service\n"), name)
	}
}
