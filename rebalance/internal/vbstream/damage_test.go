package vbstream

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyEnginesBefore764SkipUnreadableDocuments(t *testing.T) {
	for version, skips := range map[string]bool{
		"7.2.8": true, "7.6.3-4200-enterprise": true, "7.6.4-5146": false, "7.6.10": false, "8.0.1": false, "0.0.0-0000": false, "": false,
	} {
		assert.Equal(t, skips, SkipsUnreadable(version), version)
	}
}
