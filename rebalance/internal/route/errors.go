package route

import (
	"errors"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// notServedError is the answer of a node that lacks the bucket or its map. Engines use the same
// status for a missing document, so this error matches everything that its cause does, except for
// that status.
type notServedError struct{ cause error }

// hideNotFound must wrap every error that isn't the response to the caller's own operation.
func hideNotFound(err error) error {
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return &notServedError{err}
	}
	return err
}

func (e *notServedError) Error() string { return e.cause.Error() }

func (e *notServedError) Is(target error) bool {
	return !errors.Is(target, mcbp.StatusKeyNotFound) && errors.Is(e.cause, target)
}

func (e *notServedError) As(target any) bool {
	switch target.(type) {
	case *mcbp.Status, **kv.StatusError:
		return false
	}
	return errors.As(e.cause, target)
}
