package cluster

import (
	"cmp"
	"context"
	"strings"
)

// Origin says who asked for a change, and why. It is kept in the event log and in the reports of
// the rebalances and failovers that follow from the change.
type Origin struct {
	// Who is a person or a program. Reason is free text. Each is cut off after 1,000 bytes.
	Who    string `json:"who,omitempty"`
	Reason string `json:"reason,omitempty"`
}

type originKey struct{}

// WithOrigin returns a context that says who is asking for a change, and why. Pass that context to
// the methods of rebalance.Cluster when you call them on someone else's behalf. The origin takes
// precedence over the fields Who and Reason of a [Request] or [FailoverRequest].
func WithOrigin(ctx context.Context, origin Origin) context.Context {
	return context.WithValue(ctx, originKey{}, origin)
}

// OriginOf returns the origin that [WithOrigin] has stored in ctx. The other two arguments are
// defaults, used if the stored Who or Reason is empty.
func OriginOf(ctx context.Context, who, reason string) Origin {
	origin, _ := ctx.Value(originKey{}).(Origin)
	return Origin{Who: shorten(cmp.Or(origin.Who, who)), Reason: shorten(cmp.Or(origin.Reason, reason))}
}

// maxOrigin bounds each text of an origin, in bytes.
const maxOrigin = 1000

// shorten cuts a text of an origin off. Refusing it instead could hold up a failover.
func shorten(text string) string {
	if len(text) <= maxOrigin {
		return text
	}
	return strings.ToValidUTF8(text[:maxOrigin], "") + "…"
}
