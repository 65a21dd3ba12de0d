package settings

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestAnAdvertisedAddressHasALimitedLength(t *testing.T) {
	longest := strings.Repeat("h", 255) + ":8091"
	assert.NoError(t, checkManagement(cluster.Management{Listen: "h:1", Advertise: longest, External: longest}, false))
	for _, m := range []cluster.Management{{Listen: "h:1", Advertise: "h" + longest}, {Listen: "h:1", External: "h" + longest}} {
		assert.ErrorContains(t, checkManagement(m, false), "must have at most 260 bytes")
	}
}
