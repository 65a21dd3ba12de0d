package timing

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// lowerUnits converts the units of a duration to lower case. It leaves M alone, so that "1M" is
// rejected rather than read as a minute: its author may have meant a month.
var lowerUnits = strings.NewReplacer("D", "d", "H", "h", "S", "s")

// ParseDuration is like [time.ParseDuration], but the text may begin with days of 24 hours, as in
// "30d" or "1d12h". Days, hours and seconds may be in upper case.
func ParseDuration(text string) (time.Duration, error) {
	number, rest, hasDays := strings.Cut(lowerUnits.Replace(text), "d")
	if !hasDays {
		return time.ParseDuration(number)
	}
	asHours, daysErr := time.ParseDuration(number + "h")
	remainder, restErr := time.ParseDuration("0s" + rest)
	if daysErr != nil || restErr != nil || strings.Trim(number, "+0123456789.") != "" || asHours > (math.MaxInt64-remainder)/24 {
		return 0, fmt.Errorf("invalid duration %q", text)
	}
	return 24*asHours + remainder, nil
}
