// Package printable makes text safe for a terminal.
package printable

import (
	"fmt"
	"strconv"
	"strings"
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

// Size formats a number of bytes with a unit.
func Size(bytes uint64) string {
	value, unit := float64(bytes), "bytes"
	for _, next := range []string{"KiB", "MiB", "GiB", "TiB"} {
		if value < 1024 {
			break
		}
		value, unit = value/1024, next
	}
	if unit == "bytes" {
		return fmt.Sprint(bytes, " bytes")
	}
	return fmt.Sprintf("%.1f %s", value, unit)
}
