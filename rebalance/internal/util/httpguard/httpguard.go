// Package httpguard reports the panics of HTTP handlers. Package http recovers them too, but only
// writes them to the server's ErrorLog, which is too noisy for anything above debug level.
package httpguard

import (
	"log/slog"
	"net/http"

	"github.com/shearpin/shearpin/actors/task"
)

// Handler returns a handler that logs a panic in h as an error, and aborts that request.
func Handler(h http.Handler, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if task.Guard(log, func() error { h.ServeHTTP(w, r); return nil }) != nil {
			panic(http.ErrAbortHandler)
		}
	})
}
