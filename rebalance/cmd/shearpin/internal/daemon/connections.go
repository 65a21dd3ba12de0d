package daemon

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

// These constants mirror values in the daemon: its default connection limits, and the file
// descriptors that it reserves for purposes other than connections.
//
// The daemon reserves a fixed number of descriptors for files, plus three for each thread.
// reservedForThreads assumes the worst case, because the daemon counts at most 64 threads plus two
// extra ones.
const (
	defaultConnections       = 60000
	defaultSystemConnections = 5000
	reservedForFiles         = 2050
	reservedForThreads       = 3 * (64 + 2)
)

// roomForConnections returns how many file descriptors the daemon has left for connections, given
// its limit on open files. If openFiles is 0, which means that the limit is unknown, the result is
// unlimited.
func roomForConnections(openFiles uint64) uint64 {
	if openFiles == 0 {
		return math.MaxUint64
	}
	return openFiles - min(openFiles, reservedForFiles+reservedForThreads)
}

// shareConnections splits the connection limit between clients and the system ports, if the
// operator has set max_connections but not system_connections. Managers and replication use the
// system ports.
//
// Clients get max_connections minus system_connections, and the default for system_connections is
// 5,000. With that default, a max_connections of 5,000 would lock all clients out, and a lower one
// would underflow and leave them unlimited.
func shareConnections(settings object, openFiles uint64) {
	if settings["max_connections"] == nil || settings["system_connections"] != nil {
		return
	}
	// A max_connections of 0 selects the default. Treating it as a limit of zero would lock out the
	// clients of existing clusters that have this setting.
	wanted := cmp.Or(countOr(settings["max_connections"], 0), defaultConnections)
	// Clients get at least half of what the operator asked for.
	system := min(wanted/2, defaultSystemConnections)
	clients := wanted - system
	// Replication needs about three connections per bucket for each other node. So use spare file
	// descriptors to raise the system ports' limit towards its default, even if the total then
	// exceeds the operator's value.
	if room := roomForConnections(openFiles); room > wanted {
		system = min(room-clients, defaultSystemConnections)
	}
	settings["max_connections"], settings["system_connections"] = clients+system, system
}

// ConnectionsWarning says what is wrong with the connection limits in [Config].Settings, or returns
// "". The daemon accepts such limits, so they only cause a warning.
func (c *Config) ConnectionsWarning() string {
	settings := c.ownSettings()
	all := countOr(settings["max_connections"], defaultConnections)
	system := countOr(settings["system_connections"], defaultSystemConnections)
	rule := fmt.Sprintf("clients get max_connections (%d) minus system_connections (%d)", all, system)
	switch {
	case all == system:
		return rule + ", so no client can connect"
	case all < system:
		return rule + ", and the engine takes a negative result for no limit, so clients can use up its open files"
	}
	return ""
}

// ownSettings returns the daemon settings that the operator has configured, with the connection
// limits adjusted by [shareConnections]. It returns nil if the settings are invalid. That error is
// reported elsewhere, when the daemon's settings file is written.
func (c *Config) ownSettings() object {
	given, err := parseSettings(c.Settings)
	if err != nil {
		return nil
	}
	settings := merge(object{}, given)
	shareConnections(settings, c.readLaunch().OpenFiles)
	return settings
}

// fitConnections lowers the connection limits in the settings to fit the daemon's limit on open
// files. Otherwise clients could use up the file descriptors that the daemon needs for its data
// files. It returns a warning if it has lowered a limit.
//
// The daemon tries to make the same adjustment, but gets it wrong when descriptors are scarce. With
// about 7,000 descriptors, it allows almost no client connections. With fewer than it reserves for
// its own use, its arithmetic wraps around, and clients are unlimited.
func fitConnections(settings object, openFiles uint64) (warning string) {
	if openFiles == 0 || openFiles >= openfiles.Enough {
		return ""
	}
	room := roomForConnections(openFiles)
	wanted := countOr(settings["max_connections"], defaultConnections)
	if wanted <= room {
		return ""
	}
	all, system := room, min(countOr(settings["system_connections"], defaultSystemConnections), room/2)
	if room < openFiles/2 {
		// We need a max_connections that cuts into the file descriptors which the daemon reserves
		// for itself. The daemon ignores the setting if it exceeds the limit on open files once the
		// reserve is added. So choose a value for which that addition overflows.
		all = math.MaxUint64 - reservedForFiles + 1
		// This sets the real limit for clients, which is max_connections minus system_connections.
		// The system ports are left unlimited.
		system = all - min(wanted, openFiles/4)
	}
	settings["max_connections"], settings["system_connections"] = all, system
	return fmt.Sprintf("its engine may only have %d open files, so it accepts at most %d connections from clients; %s, and restart it",
		openFiles, all-system, openfiles.Advice)
}

// countOr returns the value of a setting that is a whole number, or fallback if it isn't set.
func countOr(value any, fallback uint64) uint64 {
	if count, err := strconv.ParseUint(fmt.Sprint(value), 10, 64); err == nil {
		return count
	}
	return fallback
}

// fewFiles returns a warning if the engine's limit on open files, as recorded at its last start, is
// so low that [fitConnections] has to reduce its connection limits. Otherwise it returns "".
func (c *Config) fewFiles() string {
	settings := c.ownSettings()
	if settings == nil || c.Command == Embedded {
		return ""
	}
	return fitConnections(settings, c.readLaunch().OpenFiles)
}

// unappliedLimits compares the configured connection limits with those in the daemon's statistics.
// It returns a warning that names the settings that differ, or "".
//
// At its start, the daemon gives all spare file descriptors to its data files. So it accepts a
// higher max_connections in a reload, but silently cuts it back. It also keeps a limit that has
// been removed from its settings.
func (c *Config) unappliedLimits(stats object) string {
	settings, openFiles := c.ownSettings(), c.readLaunch().OpenFiles
	if settings == nil || stats["max_user_connections"] == nil {
		return ""
	}
	fitConnections(settings, openFiles)
	var kept []string
	compare := func(key string, used, fallback uint64) {
		if wanted := countOr(settings[key], fallback); used != wanted {
			kept = append(kept, fmt.Sprintf("%s %d instead of %d", key, used, wanted))
		}
	}
	system := countOr(stats["max_system_connections"], 0)
	compare("max_connections", countOr(stats["max_user_connections"], 0)+system, defaultConnections)
	compare("system_connections", system, defaultSystemConnections)
	if kept == nil {
		return ""
	}
	cure := "restart the engine to apply the change"
	if countOr(settings["max_connections"], defaultConnections) > roomForConnections(openFiles) {
		cure = fmt.Sprintf("raise the engine's limit of %d open files, and restart it", openFiles)
	}
	return fmt.Sprintf("its engine still uses %s; %s", strings.Join(kept, " and "), cure)
}
