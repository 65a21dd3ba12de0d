package bucketworker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestDownloadsStallOnlyWithoutProgress(t *testing.T) {
	var detector stallDetector
	for _, poll := range []struct {
		second   int64
		received uint64
		stalled  bool
	}{{100, 0, false}, {109, 0, false}, {110, 0, true}, {111, 5, false}, {120, 6, false}, {129, 6, false}, {130, 6, true}} {
		assert.Equal(t, poll.stalled, detector.stalled(poll.received, time.Unix(poll.second, 0)), "at %d s", poll.second)
	}
}
