package serve

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/store"
)

// kinds maps errors to codes; the first match wins.
var kinds = []struct {
	fits   func(error) bool
	status int
	code   string
}{
	{matches(rebalance.ErrClosed), http.StatusServiceUnavailable, client.CodeClosing},
	{matches(rebalance.ErrRebalanceRunning), http.StatusConflict, client.CodeRunning},
	{matches(rebalance.ErrFailoverRunning), http.StatusConflict, client.CodeFailover},
	{matches(rebalance.ErrMembersChanging), http.StatusConflict, client.CodeMembers},
	{as[*rebalance.AbortRefused], http.StatusConflict, client.CodeNotAborted},
	{matches(rebalance.ErrNotRunning), http.StatusConflict, client.CodeNotRunning},
	{matches(rebalance.ErrNoNodesLeft), http.StatusConflict, client.CodeNoNodesLeft},
	{matches(rebalance.ErrLossNotAllowed), http.StatusConflict, client.CodeUnsafe},
	{as[*rebalance.UnsafeFailover], http.StatusConflict, client.CodeUnsafe},
	{matches(rebalance.ErrMayBeServing), http.StatusConflict, client.CodeUnsafe},
	{as[*rebalance.StillServing], http.StatusConflict, client.CodeUnsafe},
	{as[*collections.Conflict], http.StatusConflict, client.CodeUnsafe},
	{matches(rebalance.ErrUnknownNode), http.StatusNotFound, client.CodeUnknownNode},
	{as[*rebalance.NodeNotReadyError], http.StatusGatewayTimeout, client.CodeNodeNotReady},
	{as[*rebalance.NoSuchVBucketError], http.StatusNotFound, client.CodeNotFound},
	{as[*rebalance.NoConflictError], http.StatusConflict, client.CodeConflict},
	{matches(rebalance.ErrMapChanged), http.StatusConflict, client.CodeConflict},
	{matches(rebalance.ErrNoReport), http.StatusNotFound, client.CodeNotFound},
	{matches(cluster.ErrUnknownUser), http.StatusNotFound, client.CodeNotFound},
	{matches(cluster.ErrExists), http.StatusConflict, client.CodeExists},
	{matches(store.ErrNotFound), http.StatusNotFound, client.CodeNotFound},
	{matches(store.ErrConflict), http.StatusConflict, client.CodeConflict},
	{matches(context.DeadlineExceeded), http.StatusGatewayTimeout, client.CodeTimeout},
	{as[*http.MaxBytesError], http.StatusRequestEntityTooLarge, client.CodeTooLarge},
	{as[*web.FieldError], http.StatusBadRequest, client.CodeBadRequest},
	{matches(rebalance.ErrInvalidSetting), http.StatusBadRequest, client.CodeBadRequest},
	{as[*rebalance.BucketTakenError], http.StatusConflict, client.CodeTaken},
	{as[*rebalance.StoreOlderError], http.StatusConflict, client.CodeStoreOlder},
	{as[*rebalance.ExchangedNodesError], http.StatusConflict, client.CodeOtherEngine},
	{as[*rebalance.StoreUnconfirmedError], http.StatusConflict, client.CodeStoreOlder},
	{as[*mirror.DisputeError], http.StatusConflict, client.CodeStoreOlder},
	{as[*rebalance.AdoptIncompleteError], http.StatusConflict, client.CodeStoreOlder},
	{matches(rebalance.ErrNoPublishedMap), http.StatusNotFound, client.CodeNotFound},
	{as[*rebalance.NodeTakenError], http.StatusConflict, client.CodeNodeTaken},
	{as[*rebalance.AnotherEngineError], http.StatusConflict, client.CodeOtherEngine},
	{as[*rebalance.SameEngineError], http.StatusConflict, client.CodeSameEngine},
	{as[*rebalance.TwoNamesError], http.StatusConflict, client.CodeSameEngine},
	{as[*rebalance.DocumentsLostError], http.StatusConflict, client.CodeNotConfirmed},
	{matches(rebalance.ErrExpiryNotConfirmed), http.StatusConflict, client.CodeNotConfirmed},
	{matches(cluster.ErrDeletionNotConfirmed), http.StatusConflict, client.CodeNotConfirmed},
	{matches(rebalance.ErrChoiceNotConfirmed), http.StatusConflict, client.CodeNotConfirmed},
	{matches(rebalance.ErrCopiesInDoubt), http.StatusConflict, client.CodeUnsafe},
	{matches(rebalance.ErrNotInSync), http.StatusConflict, client.CodeUnsafe},
	{as[*rebalance.PromotionNotConfirmedError], http.StatusConflict, client.CodeNotConfirmed},
	{as[*rebalance.NoKeptCopyError], http.StatusNotFound, client.CodeNotFound},
	{as[*rebalance.DivergedCopies], http.StatusConflict, client.CodeKeptCopies},
	{as[*rebalance.PlanChangedError], http.StatusConflict, client.CodePlanChanged},
	{as[*rebalance.NoRoomError], http.StatusConflict, client.CodeNoRoom},
	{as[*rebalance.FullNodesError], http.StatusConflict, client.CodeNoRoom},
	{as[*rebalance.NodeInUseError], http.StatusConflict, client.CodeNodeInUse},
	{as[*rebalance.NotActiveError], http.StatusConflict, client.CodeNotActive},
}

func matches(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

func as[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}

// NewProblem converts err to the HTTP status and body of an error response.
func NewProblem(err error) (status int, p *client.Problem) {
	if errors.As(err, &p) {
		return statusOf(p.Code), p
	}
	p = &client.Problem{Code: client.CodeFailed, Text: err.Error(), Cause: rebalance.Causes(err)}
	if err == context.DeadlineExceeded { //nolint:errorlint // a wrapped one says what has timed out
		p.Text = "the manager has not answered in time"
		p.Cause = []string{p.Text}
	}
	status = http.StatusInternalServerError
	for _, kind := range kinds {
		if kind.fits(err) {
			status, p.Code = kind.status, kind.code
			break
		}
	}
	if lost, ok := errors.AsType[*rebalance.DocumentsLostError](err); ok {
		p.Documents, p.Field = &lost.Documents, "confirm"
	}
	_ = errors.As(err, &p.Unsafe)
	if field, ok := errors.AsType[*web.FieldError](err); ok {
		p.Field, p.Value = field.Field, fmt.Sprint(field.Value)
	}
	return status, p
}

// statusOf is the HTTP status for a code.
func statusOf(code string) int {
	switch code {
	case client.CodeBadRequest, client.CodeBadConfig:
		return http.StatusBadRequest
	case client.CodeUnauthorised:
		return http.StatusUnauthorized
	case client.CodeForbidden:
		return http.StatusForbidden
	case client.CodeNotFound, client.CodeNoRebalance:
		return http.StatusNotFound
	case client.CodeExists:
		return http.StatusConflict
	case client.CodeNotJSON:
		return http.StatusUnsupportedMediaType
	case client.CodeBusy, client.CodeClosing, client.CodeNotReady, client.CodeNotLeader:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// refuse answers a request with an error.
func refuse(w http.ResponseWriter, err error) {
	status, p := NewProblem(err)
	web.Answer(w, status, client.Refusal{Error: p})
}
