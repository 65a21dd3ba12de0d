package trouble

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// certificates warns of the managers' certificates that have expired, or soon will. Several
// settings and machines may use the same certificate, but it is only mentioned once. A certificate
// that a node's warning already mentions is left out.
func certificates(s client.Status, now time.Time) (found problems.List) {
	config := s.Configuration
	// Mention each certificate only once. firstKey maps a certificate's fingerprint to the first
	// configuration key that uses it. A certificate that a node's warning already mentions maps to
	// "", so that it is skipped below.
	firstKey := map[string]string{}
	for _, w := range s.Warnings {
		firstKey[w.Fingerprint] = ""
	}
	var facts []string
	managers := map[string][]string{}
	for _, c := range config.Certificates {
		if key, isKnown := firstKey[c.Fingerprint]; isKnown && key != c.Key {
			continue
		}
		firstKey[c.Fingerprint] = c.Key
		fact := c.Key + " " + c.Describe(now)
		if !slices.Contains(facts, fact) {
			facts = append(facts, fact)
		}
		if c.Manager != "" {
			managers[fact] = append(managers[fact], c.Manager)
		}
	}
	for _, fact := range facts {
		where := config.File
		if names := managers[fact]; len(names) > 0 {
			where += " of " + advice.And(slices.Sorted(slices.Values(names)))
		}
		found = append(found, problems.Warning(OfConfiguration, "%s: %s", where, fact))
	}
	return found
}
