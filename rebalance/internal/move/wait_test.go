package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// "Nothing left to send" before anything was counted is not the end of a backfill.
func TestBackfillEstimatesOfAProducer(t *testing.T) {
	const (
		done    = "done"
		goesOn  = "goes on"
		unknown = "is unknown"
		failed  = "has failed"
	)
	for status, want := range map[string][2]string{ // with 0 items, and with as many as the limit
		"backfilling":               {done, goesOn},
		"in-memory":                 {done, goesOn},
		"calculating-item-count":    {goesOn, goesOn},
		"does_not_exist":            {unknown, unknown},
		"connection_does_not_exist": {unknown, unknown},
		"stream_does_not_exist":     {unknown, unknown},
		"stream_is_dead":            {failed, failed},
		"done":                      {failed, failed},
		"":                          {failed, failed},
	} {
		for i, items := range []uint64{0, testLimits.CaughtUp} {
			b := backfill{pause: time.Second}
			_, failure := b.observe(workercmd.Backfill{Status: status, Items: items}, testLimits)
			got := goesOn
			switch {
			case failure != nil:
				got = failed
			case b.done:
				got = done
			case b.unknown > 0:
				got = unknown
			}
			assert.Equal(t, want[i], got, "%q, %d items", status, items)
		}
	}
}

func TestABackfillUnknownToTheProducerFails(t *testing.T) {
	b := &backfill{producer: "n0", consumer: "n3"}
	for waited := time.Duration(0); ; waited += b.next() {
		_, failure := b.observe(workercmd.Backfill{Status: "connection_does_not_exist"}, testLimits)
		if failure != nil {
			assert.Equal(t, NoBackfill, failure.Why)
			assert.GreaterOrEqual(t, waited, testLimits.Missing)
			assert.Less(t, waited, testLimits.Missing+lastPoll)
			return
		}
		require.False(t, b.done)
	}
}

// The timeout for an unknown stream starts again once the producer has reported the stream.
func TestReappearingBackfillResetsUnknownStreamTimeout(t *testing.T) {
	b := &backfill{consumer: "n3"}
	for range 10 * int(testLimits.Missing/lastPoll) {
		for _, status := range []string{"stream_does_not_exist", "calculating-item-count"} {
			_, failure := b.observe(workercmd.Backfill{Status: status}, testLimits)
			require.Nil(t, failure)
			b.next()
		}
	}
}
