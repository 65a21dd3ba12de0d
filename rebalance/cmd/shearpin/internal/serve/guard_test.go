package serve

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/test/support/webtest"
)

// A request that starts and then stalls is dropped, and does not occupy its place forever.
func TestAStalledRequestBodyTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inside := answer(quick, http.StatusOK,
			withBody(func(_ context.Context, _ *http.Request, in client.Move) (any, error) { return in, nil }))
		status := webtest.Ask(t, web.NewServer(newGuard(nil, inside)),
			"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 20\r\n\r\n{")
		assert.Equal(t, http.StatusBadRequest, status)
		synctest.Sleep(time.Second) // net/http lingers before it closes a connection with an unread body
	})
}

func TestOpenWebPagesDoNotStarveOtherRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newGuard(nil, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == client.Prefix+"/live" {
				<-r.Context().Done()
			}
		}))
		get := func(path string) int {
			w := httptest.NewRecorder()
			d.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, client.Prefix+path, nil))
			return w.Code
		}
		for range maxRequests {
			go get("/live")
		}
		synctest.Wait()
		assert.Equal(t, http.StatusServiceUnavailable, get("/live"))
		assert.Equal(t, http.StatusOK, get("/status"))
	})
}

func TestRejectedHostHeaderErrorSuggestsAnywhereOption(t *testing.T) {
	d := newGuard(nil, nil)
	d.access = new(atomic.Pointer[access])
	assert.ErrorContains(t,
		d.check(httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://proxy.test/", nil)), "control.anywhere")
}
