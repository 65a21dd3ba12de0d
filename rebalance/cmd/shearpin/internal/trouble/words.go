package trouble

import (
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Stamp formats a time, or returns - for the zero time. Like the log, it uses this machine's time
// zone and shows the offset, because the manager may be in another zone.
func Stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04:05Z07:00")
}

// shownVBuckets is the maximum number of vbuckets that a sentence lists.
const shownVBuckets = 8

// FirstOf formats the first few of vbs as a list, with an ellipsis if there are more.
func FirstOf(vbs []string) string {
	list := strings.Join(vbs[:min(len(vbs), shownVBuckets)], ", ")
	if len(vbs) > shownVBuckets {
		list += ", …"
	}
	return list
}

// Maintenance formats the end time and reason of a maintenance window.
func Maintenance(m cluster.Maintenance) string {
	text := "until " + Stamp(m.Until) + ": automatic actions are suspended"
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
