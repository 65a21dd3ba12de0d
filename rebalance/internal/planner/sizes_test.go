package planner

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestOnlyARecentAndCompleteSurveyIsReused(t *testing.T) {
	has := map[string]capacity.Node{"n0": {Copies: map[uint16]capacity.Size{0: {Items: 7}}}}
	p := &Planner{
		Health: &health.Monitor{},
		Send:   func(context.Context, string, string, enginecmd.Order) error { return context.DeadlineExceeded },
	}
	byBucket := map[string]map[string]capacity.Node{"orders": has}
	p.checked.Store(&surveys{time.Now(), byBucket})
	assert.Equal(t, has, p.recentSurvey(t.Context(), "orders", []string{"n0"}))
	assert.Empty(t, p.recentSurvey(t.Context(), "orders", []string{"n0", "n1"}))
	assert.Empty(t, p.recentSurvey(t.Context(), "carts", []string{"n0"}))

	p.checked.Store(&surveys{time.Now().Add(-surveysValidFor), byBucket})
	assert.Empty(t, p.recentSurvey(t.Context(), "orders", []string{"n0"}))
}
