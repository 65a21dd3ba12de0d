package trouble

import (
	"fmt"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/printable"
)

// Stamp formats a time, and shows - for none. It is in the time zone of this machine and has its offset, like those of the log: an answer
// may come from a manager with another zone.
func Stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04:05Z07:00")
}

// Count has a number with its noun.
func Count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// shownVBuckets bounds the vbuckets in a sentence.
const shownVBuckets = 8

// FirstOf lists the first vbuckets.
func FirstOf(vbs []string) string {
	list := strings.Join(vbs[:min(len(vbs), shownVBuckets)], ", ")
	if len(vbs) > shownVBuckets {
		list += ", …"
	}
	return list
}

// Maintenance says until when there is one, and why.
func Maintenance(m cluster.Maintenance) string {
	text := "until " + Stamp(m.Until) + ": nothing happens by itself"
	var why []string
	for _, part := range []string{m.Who, m.Reason} {
		if part != "" {
			why = append(why, printable.Line(part))
		}
	}
	if why != nil {
		text += " (" + strings.Join(why, ": ") + ")"
	}
	return text
}

// AutoFailover says whether nodes would be failed over.
func AutoFailover(a cluster.AutoFailover) string {
	if a.Mode == cluster.AutoFailoverOff {
		return string(a.Mode)
	}
	text := fmt.Sprintf("%s: after %v, at most %d nodes; nothing is done", a.Mode, a.After.Duration(), a.MaxNodes)
	if d := a.Decision; d != nil && d.Refused == "" {
		text += fmt.Sprintf("; would fail over %s since %s", strings.Join(d.Nodes, ", "), Stamp(d.At))
	} else if d != nil {
		text += fmt.Sprintf("; would not fail over %s (%s): %s", strings.Join(d.Nodes, ", "), d.Refused, d.Reason)
	}
	return text
}
