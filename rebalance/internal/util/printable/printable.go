// Package printable makes text safe for a terminal, and formats amounts for people.
package printable

import (
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Text escapes characters that a terminal would interpret instead of showing. Use it for user
// input, such as reasons and names.
func Text(text string) string {
	return escape(text, func(r rune) string { return strings.Trim(strconv.QuoteRuneToASCII(r), "'") })
}

// JSON is like [Text], but for encoded JSON. The result decodes to the same value.
func JSON(text []byte) string {
	return escape(string(text), func(r rune) string { return fmt.Sprintf(`\u%04x`, r) })
}

func escape(text string, spell func(rune) string) string {
	obeyed := func(r rune) bool {
		return (r < ' ' || r > '~') && r != '\n' && r != '\t' && (unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r))
	}
	if !strings.ContainsFunc(text, obeyed) {
		return text
	}
	var b strings.Builder
	for _, r := range text {
		if obeyed(r) {
			b.WriteString(spell(r))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Line is like [Text], but also escapes line breaks and tabs, so that text can't fake additional
// lines of output.
func Line(text string) string { return Text(strings.NewReplacer("\n", `\n`, "\t", `\t`).Replace(text)) }

// Size formats a number of bytes in the largest unit that fits: 512 B, 1.5 GiB. Flags and
// configuration files accept this format.
func Size[N ~int64 | ~uint64](bytes N) string {
	if bytes < 1024 {
		return fmt.Sprintf("%d B", bytes)
	}
	amount, unit := float64(bytes), 0
	for amount >= 1024 && unit < 5 {
		amount /= 1024
		unit++
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", amount), ".0") + " " + "KMGTP"[unit-1:unit] + "iB"
}

// Count formats a number with its noun, whose plural must end in a plain "s".
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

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
