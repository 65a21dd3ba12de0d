package serve

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/client"
)

func TestMissingManagersAreOnlyNamedIfThatIsCertain(t *testing.T) {
	listed := []string{"https://a:1", "https://b:1", "https://c:1"}
	now := &client.Managers{Leader: client.Manager{URL: listed[0]}, Standbys: []client.Manager{{URL: listed[2]}}, Missing: 1}
	assert.Equal(t, listed[1:2], missingURLs(listed, now))
	now.Standbys[0].URL = "" // as behind NAT
	assert.Empty(t, missingURLs(listed, now))
}
