package daemon

import (
	"cmp"
	"fmt"
	"math"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

// The daemon's default connection limits, and the file descriptors that it sets aside for purposes
// other than connections. It reserves a fixed number for its files, and three for each thread.
// reservedForThreads allows for the largest number of threads that the daemon counts, which is 64
// plus two extra.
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

// shareConnections divides the daemon's connections between clients and the system ports, if the
// operator has set max_connections but not system_connections.
//
// The daemon limits clients to max_connections minus system_connections, as an unsigned number.
// Since system_connections defaults to 5,000, a max_connections of 5,000 would leave clients no
// connection, and a lower one would wrap around to no limit at all. So shareConnections sets
// system_connections such that clients get at least half of the operator's max_connections.
//
// The other half may be too little for the system ports, because replication needs about three
// connections per bucket for each other node. So shareConnections then raises both settings by the
// same amount, until system_connections reaches its default or the limit openFiles is used up.
func shareConnections(settings object, openFiles uint64) {
	if settings["max_connections"] == nil || settings["system_connections"] != nil {
		return
	}
	// Treat a max_connections of 0 as the default, not as a limit of zero. Clients have always been
	// able to connect with that setting, and that must not change.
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
		// The daemon's reserve would take more than half of the descriptors, and leave too few for
		// connections. But the daemon discards max_connections if that limit plus its reserve
		// exceeds the available descriptors.
		//
		// To get past that check, choose a max_connections so large that the sum overflows, and set
		// system_connections just below it. Clients get the difference between the two, so they are
		// still capped. The system port is left without a limit.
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

// fewFiles returns a warning if the engine's limit on open files, as recorded at its last start, is
// so low that [fitConnections] has to reduce its connection limits. Otherwise it returns "".
func (c *Config) fewFiles() string {
	settings := c.ownSettings()
	if settings == nil || c.Command == Embedded {
		return ""
	}
	return fitConnections(settings, c.readLaunch().OpenFiles)
}
