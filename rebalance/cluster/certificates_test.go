package cluster_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestAnExpiryIsNearFor90DaysOrAThirdOfTheLifetime(t *testing.T) {
	const day = 24 * time.Hour
	end := time.Date(2032, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, test := range map[string]struct {
		issued time.Time
		notice time.Duration
	}{
		"five years": {end.AddDate(-5, 0, 0), 90 * day},
		"270 days":   {end.Add(-270 * day), 90 * day},
		"90 days":    {end.Add(-90 * day), 30 * day},
		"one day":    {end.Add(-day), 8 * time.Hour},
		"unknown":    {time.Time{}, 90 * day},
		"never good": {end.Add(day), 0},
	} {
		e := cluster.CertificateExpiry{Issued: test.issued, At: end}
		assert.False(t, e.IsNear(end.Add(-test.notice-time.Second)), name)
		assert.True(t, e.IsNear(end.Add(-test.notice+time.Second)), name)
		assert.True(t, e.IsNear(end.Add(day)), name)
	}
}
