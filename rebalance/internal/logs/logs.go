// Package logs labels each log line with the part of the manager that wrote it.
package logs

import "log/slog"

// Logs creates the loggers of the parts.
type Logs struct{ *slog.Logger }

// Part returns the logger of a part.
func (l Logs) Part(part string, args ...any) *slog.Logger {
	return l.With(append([]any{"part", part}, args...)...)
}
