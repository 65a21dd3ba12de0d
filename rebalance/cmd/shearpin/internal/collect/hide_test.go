package collect

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestSecretWithAnotherSecretAsPrefixIsFullyRedacted(t *testing.T) {
	hide := Hider([]string{"battery", "battery-staple", "batter"})
	assert.Equal(t, "(hidden), (hidden) and a staple", string(hide([]byte("battery-staple, battery and a staple"))))
}
