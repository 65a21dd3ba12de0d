//go:build long

package arch

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/test/long"
)

// If Go no longer recorded the tags in test programs, all expensive tests would be skipped.
func TestTheTagLongEnablesTheExpensiveTests(t *testing.T) {
	assert.True(t, long.Enabled)
}
