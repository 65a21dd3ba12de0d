package backup

import (
	"errors"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/support/memcap"
)

func TestNothingIsAllocatedByAStatedNumber(t *testing.T) {
	memcap.Run(t, func() {
		errFewer := errors.New("the file has fewer changes")
		replay := func(func(mcbp.Frame) error) error { return errFewer }
		for _, stated := range []int{-100, math.MaxInt} {
			assert.ErrorIs(t, finalVersions(replay, stated, keysInMemory, nil), errFewer)
			err := saveTails(t.Context(), kv.Endpoint{}, t.TempDir(), new(index), workercmd.Save{VBuckets: stated}, nil)
			assert.ErrorContains(t, err, "a bucket can't have")
		}
	})
}
