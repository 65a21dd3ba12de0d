package capacity

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/health"
)

func TestQuotaWarning(t *testing.T) {
	keys := health.Memory{Documents: 600, Ejects: health.EjectsValues}
	assert.Contains(t, QuotaWarning(keys, 1000), "its keys alone take 60%")
	assert.Empty(t, QuotaWarning(keys, 2000))
	documents := health.Memory{Documents: 600}
	assert.Contains(t, QuotaWarning(documents, 500), "its documents take 120%")
	assert.Empty(t, QuotaWarning(documents, 1000))
}
