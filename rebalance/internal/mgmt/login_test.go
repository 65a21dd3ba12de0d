package mgmt_test

import (
	"context"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
)

// slowLogins knows one password, and takes for ever to find out that another is wrong.
type slowLogins struct{ mgmt.Source }

func (slowLogins) Login(ctx context.Context, _, password, _ string) error {
	if password == "right" {
		return nil
	}
	<-ctx.Done()
	return mgmt.ErrUnknownUser
}

func TestWrongPasswordsDoNotLockOutAuthenticatedUsers(t *testing.T) {
	request := serve(t, slowLogins{})
	ask := func(ctx context.Context, password string) int {
		status, _ := request(ctx, "user", password, http.MethodGet, "/whoami", "")
		return status
	}
	ctx, giveUp := context.WithCancel(t.Context())
	assert.Equal(t, http.StatusOK, ask(t.Context(), "right"))
	var strangers sync.WaitGroup
	refused := make(chan int, 70)
	for range 70 {
		strangers.Go(func() { refused <- ask(ctx, "wrong") })
	}
	for range 70 - 32 {
		assert.Equal(t, http.StatusServiceUnavailable, <-refused)
	}
	assert.Equal(t, http.StatusOK, ask(t.Context(), "right"))
	giveUp()
	strangers.Wait()
}
