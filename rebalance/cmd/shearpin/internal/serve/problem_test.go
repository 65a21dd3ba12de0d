package serve_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/store"
)

var errEnough = errors.New("enough")

func TestProblems(t *testing.T) {
	for _, c := range []struct {
		err    error
		status int
		code   string
	}{
		{fmt.Errorf("x: %w", rebalance.ErrClosed), http.StatusServiceUnavailable, client.CodeClosing},
		{rebalance.ErrRebalanceRunning, http.StatusConflict, client.CodeRunning},
		{rebalance.ErrFailoverRunning, http.StatusConflict, client.CodeFailover},
		{rebalance.ErrMembersChanging, http.StatusConflict, client.CodeMembers},
		{rebalance.ErrNotRunning, http.StatusConflict, client.CodeNotRunning},
		{rebalance.ErrNoNodesLeft, http.StatusConflict, client.CodeNoNodesLeft},
		{&rebalance.UnsafeFailover{}, http.StatusConflict, client.CodeUnsafe},
		{&rebalance.StillServing{}, http.StatusConflict, client.CodeUnsafe},
		{&rebalance.AbortRefused{Err: rebalance.ErrSwitchBegun}, http.StatusConflict, client.CodeNotAborted},
		{rebalance.ErrMapChanged, http.StatusConflict, client.CodeConflict},
		{&rebalance.BucketTakenError{}, http.StatusConflict, client.CodeTaken},
		{&rebalance.DivergedCopies{}, http.StatusConflict, client.CodeKeptCopies},
		{&rebalance.PlanChangedError{}, http.StatusConflict, client.CodePlanChanged},
		{&rebalance.NodeInUseError{}, http.StatusConflict, client.CodeNodeInUse},
		{&rebalance.NotActiveError{}, http.StatusConflict, client.CodeNotActive},
		{&store.ConflictError{}, http.StatusConflict, client.CodeConflict},
		{store.ErrNotFound, http.StatusNotFound, client.CodeNotFound},
		{context.DeadlineExceeded, http.StatusGatewayTimeout, client.CodeTimeout},
		{&web.FieldError{Field: "f", Value: 1, Why: "w"}, http.StatusBadRequest, client.CodeBadRequest},
		{&client.Problem{Code: client.CodeBusy}, http.StatusServiceUnavailable, client.CodeBusy},
		{errEnough, http.StatusInternalServerError, client.CodeFailed},
	} {
		status, p := serve.NewProblem(c.err)
		assert.Equal(t, c.status, status, "%v", c.err)
		assert.Equal(t, c.code, p.Code, "%v", c.err)
	}
	_, p := serve.NewProblem(context.DeadlineExceeded)
	assert.Equal(t, "the manager has not answered in time", p.Text)
	_, p = serve.NewProblem(&rebalance.RebalanceError{Bucket: "orders", Err: &rebalance.NodeError{Node: "n1", Err: errEnough}})
	assert.Equal(t, []string{`rebalance of "orders" aborted`, "node n1", "enough"}, p.Cause)

	// The text is for people, who need no long list.
	unsafe := &rebalance.UnsafeFailover{Nodes: []string{"n1"}, Lost: map[string][]uint16{"orders": {}}}
	for vb := range uint16(10) {
		unsafe.Lost["orders"] = append(unsafe.Lost["orders"], 2*vb)
	}
	_, p = serve.NewProblem(fmt.Errorf("x: %w", unsafe))
	assert.Contains(t, p.Text, "10 vbuckets (0, 2, 4, 6, 8, 10, 12, 14, …)")
	assert.Equal(t, unsafe, p.Unsafe)
}
