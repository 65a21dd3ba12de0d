package inspect

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// raisedTTLShown is how long the status warns, after a maximum TTL was raised, that existing
// documents still expire by the old limit. The warning is in the status because applications raise
// the limits of collections through SDKs, which can't pass on a warning.
const raisedTTLShown = 7 * 24 * time.Hour

// ttlWarnings says where documents may expire earlier than the current limits suggest.
func ttlWarnings(stored nodes.StoredConfig, doc store.BucketDoc) (warnings []string) {
	if time.Since(stored.TTLRaised) < raisedTTLShown {
		warnings = append(warnings, maxttl.RaisedWarning(stored.TTLRaised))
	}
	if settings.MaxTTL(stored.BucketSettings) == 0 { // don't parse the manifest in vain
		return warnings
	}
	switch limits, err := maxttl.Parse(settings.MaxTTL(stored.BucketSettings), doc.Collections); {
	case err != nil:
		warnings = append(warnings, err.Error())
	case limits.ShortenNewCopies():
		warnings = append(warnings, maxttl.ShortenedCopiesWarning(doc.Name))
	}
	return warnings
}
