package serve

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web/webtest"
)

// A request that starts and then stalls is dropped, and does not occupy its place forever.
func TestABodyThatDoesNotComeIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inside := (&Manager{}).answer(quick, http.StatusOK, reading(func(_ context.Context, _ *http.Request, in client.Move) (any, error) { return in, nil }))
		status := webtest.Ask(t, web.NewServer(&door{room: make(chan struct{}, 1), inside: inside}),
			"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 20\r\n\r\n{")
		assert.Equal(t, http.StatusBadRequest, status)
	})
}
