package config

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestRatesAreParsedInCommonNotations(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1000000": 1000000, "20MiB/s": 20 << 20, "20 MiB/s": 20 << 20, "20mib": 20 << 20,
		"1.5GiB": 3 << 29, "3KiB": 3 << 10, "1TiB": 1 << 40, "20MB/s": 20e6, "512 B": 512,
		"-1": -1, "": -1, "fast": -1, "MiB": -1, "-2MiB": -1, "1e3": -1, "1.5": -1,
		"NaNKB": -1, "infKB": -1, "0x10KB": -1, "9000000TiB": -1, "20Mbit/s": -1,
		"9223372036854775807": 9223372036854775807, "9223372036854775808": -1,
	} {
		var rate Rate
		if err := rate.UnmarshalText([]byte(text)); err != nil {
			rate = -1
		}
		assert.Equal(t, Rate(want), rate, text)
	}
}
