package serve

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// withAudit wraps the handler of a request that changes state. Afterwards, it records in the log
// and the event log who sent the request, why, and with what outcome. The reports of any rebalances
// and failovers that the request starts also record the sender and the reason.
func (m *Manager) withAudit(w jsonHandler) jsonHandler {
	do := w.do
	w.do = func(ctx context.Context, r *http.Request) (any, error) {
		c, reason := callerOf(ctx), strings.ToValidUTF8(r.URL.Query().Get(client.ReasonKey), "\uFFFD")
		if len(reason) > maxAudited {
			return nil, &web.FieldError{
				Field: client.ReasonKey, Value: fmt.Sprintf("%d bytes", len(reason)), Why: fmt.Sprintf("must be at most %d", maxAudited),
			}
		}
		body := &auditedBody{ReadCloser: r.Body}
		r.Body = body
		out, err := do(rebalance.WithOrigin(ctx, rebalance.Origin{Who: c.who, Reason: reason}), r)
		m.audit(c, describe(r, body), reason, err)
		return out, err
	}
	return w
}

// maxAudited bounds the reason and the request's body in an audit entry, in bytes.
const maxAudited = 1000

// audit writes one entry to the audit log.
func (m *Manager) audit(c caller, what, reason string, err error) {
	entry := rebalance.Audit{Who: c.who, From: c.from, What: what, Reason: truncate(reason, maxAudited), Err: err, At: time.Now()}
	fields := []any{"who", entry.Who, "from", entry.From, "what", entry.What, "reason", entry.Reason}
	if err != nil {
		fields = append(fields, "err", err)
	}
	m.log.Info("audit", fields...)
	if isClosed(m.leads) {
		m.cluster.Events().Publish(entry)
	}
}

// auditedBody records the first bytes of a request's body for the audit log. Those bytes are only
// logged if the body was parsed successfully, because unexpected content may be secret.
type auditedBody struct {
	io.ReadCloser
	start  []byte
	parsed bool
}

func (b *auditedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.start = append(b.start, p[:min(n, maxAudited+1-len(b.start))]...)
	return n, err
}

// describe formats a request for the audit. body may be nil.
func describe(r *http.Request, body *auditedBody) string {
	what := r.Method + " " + r.URL.EscapedPath()
	if body != nil && body.parsed && len(body.start) > 0 {
		what += " " + strings.Join(strings.Fields(truncate(string(body.start), maxAudited)), " ")
	}
	return what
}

// truncate shortens a text to at most limit bytes.
func truncate(text string, limit int) string {
	text = strings.ToValidUTF8(text, "\uFFFD")
	if len(text) <= limit {
		return text
	}
	for !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit] + "…"
}
