package daemon

import (
	"cmp"
	"fmt"
	"math"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

// The daemon's default connection limits, and the file descriptors that it reserves. It reserves a
// fixed number for its files, and three per thread, counting up to 64 threads plus two extra.
const (
	defaultConnections       = 60000
	defaultSystemConnections = 5000
	reservedForFiles         = 2050
	reservedForThreads       = 3 * (64 + 2)
)

// roomForConnections returns how many of a daemon's open files are left for connections. The
// argument is 0 if the limit is unknown.
func roomForConnections(openFiles uint64) uint64 {
	if openFiles == 0 {
		return math.MaxUint64
	}
	return openFiles - min(openFiles, reservedForFiles+reservedForThreads)
}

// shareConnections sets system_connections if settings only has max_connections.
//
// The daemon gives clients the difference between the two settings, as an unsigned number. With the
// default for system_connections, a max_connections of 5,000 would leave clients no connection, and
// a lower one would wrap around to no limit at all. So clients get at least half of
// max_connections.
//
// The other half may be too little for replication, which needs about three connections for each
// bucket and other node. So shareConnections raises max_connections until the system ports get
// their default number of connections, as far as the limit on open files (the argument openFiles)
// allows.
func shareConnections(settings object, openFiles uint64) {
	if settings["max_connections"] == nil || settings["system_connections"] != nil {
		return
	}
	// Treat 0 like the default. Clients could always connect with that value, and must still be
	// able to.
	wanted := cmp.Or(countOr(settings["max_connections"], 0), defaultConnections)
	system := min(wanted/2, defaultSystemConnections)
	clients := wanted - system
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

// ownSettings returns the operator's settings, completed by [shareConnections]. It returns nil if
// they are invalid, which is reported when they are written.
func (c *Config) ownSettings() object {
	given, err := parseSettings(c.Settings)
	if err != nil {
		return nil
	}
	settings := merge(object{}, given)
	shareConnections(settings, c.readLaunch().OpenFiles)
	return settings
}

// fitConnections lowers the connection limits in settings, so that clients can't use up the
// descriptors that the daemon needs for its disk. It returns a warning if it has lowered a limit.
//
// The daemon also tries to lower its limits, but gets them wrong if it has few descriptors. With
// about 7,000 descriptors, it leaves almost no connections for clients. With fewer descriptors than
// it reserves for itself, the clients' limit wraps around.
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
		// There are too few descriptors for the daemon's full reserve. The daemon discards
		// max_connections if that limit plus its reserve exceeds the available descriptors. So
		// choose a huge limit, which makes the sum overflow and pass that check. Clients get the
		// difference between the two limits, so they are still capped. The system port stays
		// unlimited.
		all = math.MaxUint64 - reservedForFiles + 1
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

// fewFiles returns the warning of [fitConnections] for the engine's last start.
func (c *Config) fewFiles() string {
	settings := c.ownSettings()
	if settings == nil || c.Command == Embedded {
		return ""
	}
	return fitConnections(settings, c.readLaunch().OpenFiles)
}
