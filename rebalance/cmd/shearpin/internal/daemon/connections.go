package daemon

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"

	"github.com/shearpin/shearpin/rebalance/internal/util/openfiles"
)

// The daemon's defaults, and the descriptors that it reserves: a fixed number for its files, and
// three for each of up to 64 threads and two more.
const (
	defaultConnections       = 60000
	defaultSystemConnections = 5000
	reservedForFiles         = 2050
	reservedForThreads       = 3 * (64 + 2)
)

// fitConnections lowers the connection limits in settings, so that clients can't use up the
// descriptors that the daemon needs for its disk. If it had to, it returns a warning.
//
// The daemon tries the same by itself, but fails with few descriptors: near 7,000 it leaves nearly
// no connections for clients, and below its reserve their limit wraps around.
func fitConnections(settings object, openFiles uint64) (warning string) {
	if openFiles == 0 || openFiles >= openfiles.Enough {
		return ""
	}
	room := openFiles - min(openFiles, reservedForFiles+reservedForThreads)
	wanted := countOr(settings["max_connections"], defaultConnections)
	if wanted <= room {
		return ""
	}
	all, system := room, min(countOr(settings["system_connections"], defaultSystemConnections), room/2)
	if room < openFiles/2 {
		// The daemon discards any limit that doesn't fit beside its reserve, unless the sum of the
		// two wraps around. Clients get the difference between the two limits, and the system port
		// stays unlimited.
		all = math.MaxUint64 - reservedForFiles + 1
		system = all - min(wanted, openFiles/4)
	}
	settings["max_connections"], settings["system_connections"] = all, system
	return fmt.Sprintf("its engine may only have %d open files, so it accepts at most %d connections from clients; %s, and restart it",
		openFiles, all-system, openfiles.Advice)
}

// countOr returns the value of a setting that has passed [isCount], or fallback if it isn't set.
func countOr(value any, fallback uint64) uint64 {
	number, _ := value.(json.Number)
	if count, err := strconv.ParseUint(string(number), 10, 64); err == nil {
		return count
	}
	return fallback
}

// fewFiles returns the warning of [fitConnections] for the engine's last start.
func (c *Config) fewFiles() string {
	given, err := parseSettings(c.Settings)
	if err != nil || c.Command == Embedded { // the error is reported when the settings are written
		return ""
	}
	return fitConnections(merge(object{}, given), c.readLaunch().OpenFiles)
}
