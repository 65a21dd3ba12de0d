package verify

import (
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAReadingForbidsTheEngineToDropItsCursor(t *testing.T) {
	ours, theirs := net.Pipe()
	sent := make([]byte, 1024)
	go func() {
		_, _ = theirs.Read(sent)
		_ = theirs.Close()
	}()
	for _, err := range ReadDocuments(ours, 3, 1) {
		assert.Error(t, err)
	}
	assert.Contains(t, string(sent), "supports_cursor_dropping"+"false")
}
