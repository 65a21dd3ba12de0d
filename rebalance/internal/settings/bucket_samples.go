package settings

import (
	"strconv"
	"strings"
)

// Samples returns a few valid values of the setting. Simulations draw their buckets and edits from
// these, so that they cover a new setting without being changed.
func (s Setting) Samples() []string {
	switch v := s.values.(type) {
	case choice:
		return v.samples()
	case lifetime:
		return append(v.words.samples(), formatSeconds(max(v.least, 1)), "2h", "20d")
	case count:
		return []string{strconv.Itoa(v.least), strconv.Itoa(v.least + 1), strconv.Itoa(v.most - 1), strconv.Itoa(v.most)}
	case size:
		return []string{strconv.Itoa(128 << 20), s.initial}
	}
	return []string{s.initial}
}

func (c choice) samples() (words []string) {
	for _, entry := range c {
		word, _, _ := strings.Cut(entry, "=")
		words = append(words, word)
	}
	return words
}
