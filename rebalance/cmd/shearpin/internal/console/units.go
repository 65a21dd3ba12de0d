package console

import (
	"fmt"
	"strings"
)

// size formats a number of bytes in the largest unit that fits: 512 B, 1.5 GiB. Flags and configuration accept it.
func size[N ~int64 | ~uint64](bytes N) string {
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
