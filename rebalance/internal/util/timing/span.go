package timing

import (
	"errors"
	"regexp"
	"strings"
	"time"
)

// Span is a duration that may be written in systemd's syntax, such as "90", "2min" or "1min 30s".
// It is for values that are passed on from a systemd unit, where people write them like the unit's
// own timeouts. Span also accepts everything that [ParseDuration] does. As in systemd, 0 and
// "infinity" are the same, and mean no limit.
type Span time.Duration

var (
	spanTerm  = regexp.MustCompile(`([0-9.]+)\s*([a-z]*)\s*`)
	spanUnits = map[string]string{
		"usec": "us", "msec": "ms",
		"": "s", "sec": "s", "second": "s", "seconds": "s",
		"min": "m", "minute": "m", "minutes": "m",
		"hr": "h", "hour": "h", "hours": "h",
		"day": "d", "days": "d",
	}
)

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *Span) UnmarshalText(raw []byte) error {
	text := strings.TrimSpace(string(raw))
	if text == "infinity" {
		*s = 0
		return nil
	}
	d, err := ParseDuration(text)
	if err != nil {
		d, err = ParseDuration(spanTerm.ReplaceAllStringFunc(text, abbreviate))
	}
	if err != nil {
		return errors.New("must be a duration such as 90s, 2m or 2min")
	}
	*s = Span(d)
	return nil
}

// abbreviate turns a term such as "2 minutes " into "2m".
func abbreviate(term string) string {
	match := spanTerm.FindStringSubmatch(term)
	number, unit := match[1], match[2]
	if short, ok := spanUnits[unit]; ok {
		return number + short
	}
	return number + unit
}
