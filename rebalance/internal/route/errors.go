package route

import (
	"errors"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// notServedError wraps the error of a node that doesn't have the bucket or its map. Engines report
// that with the same status as a missing document, and a caller must not conclude that its document
// is missing. So errors.Is and errors.As find everything in the cause, except for that status.
type notServedError struct{ cause error }

// hideNotFound keeps callers from mistaking err for "document not found". If err has that status,
// it is wrapped in a [notServedError]. Use it for every error other than the node's reply to the
// caller's own request.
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
