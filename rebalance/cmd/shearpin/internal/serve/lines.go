package serve

import (
	"encoding/json"
	"net/http"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// lines is a streamed answer, a JSON object per line. Each line has its own write deadline.
type lines struct {
	w          http.ResponseWriter
	controller *http.ResponseController
}

func newLines(w http.ResponseWriter) lines {
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("X-Accel-Buffering", "no") // otherwise nginx would hold the lines back
	return lines{w, http.NewResponseController(w)}
}

func (l lines) write(v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return l.raw(append(line, '\n'))
}

func (l lines) raw(text []byte) error {
	web.Extend(l.w, 0)
	_, err := l.w.Write(text)
	return err
}

func (l lines) flush() error { return l.controller.Flush() }

// pulse writes an empty line, to show that the stream is alive.
func (l lines) pulse() error {
	if err := l.raw([]byte("\n")); err != nil {
		return err
	}
	return l.flush()
}
