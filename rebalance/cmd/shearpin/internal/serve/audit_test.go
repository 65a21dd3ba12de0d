package serve_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// audits are the entries of the audit so far.
func (m *testManager) audits() (entries []rebalance.LoggedEvent) {
	m.t.Helper()
	for event, err := range m.client.Events(m.t.Context(), 0, false) {
		require.NoError(m.t, err)
		if event.Type == "audit" {
			entries = append(entries, event)
		}
	}
	return entries
}

func TestTheAuditRecordsWhoChangedWhatAndWhy(t *testing.T) {
	m := newTestManager(t, "")
	const odd = "disk \"full\" & 100 %\n\x1b[31m=?#ä"
	status, _ := m.send(http.MethodPut, "/api/v1/throttle?reason="+url.QueryEscape(odd), `{ "moves_per_node": 2 }`, nil)
	require.Equal(t, http.StatusOK, status)
	status, _ = m.send(http.MethodPost, "/api/v1/failover", `{"nodes": ["n7"], "who": "mallory", "reason": "x"}`, nil)
	require.Equal(t, http.StatusNotFound, status)
	status, _ = m.send(http.MethodPost, "/api/v1/nodes", `{"name": "n2", "password": "hunter2"}`, nil)
	require.Equal(t, http.StatusBadRequest, status)
	status, answer := m.send(http.MethodPost, "/api/v1/janitor?reason="+strings.Repeat("x", 1001), "", nil)
	require.Equal(t, http.StatusBadRequest, status)
	assert.Contains(t, answer, `"field":"reason"`)
	m.client = m.client.WithReason(odd)
	require.NoError(t, m.client.Do(t.Context(), http.MethodPost, client.Prefix+"/janitor", nil, nil))
	require.NoError(t, m.client.Do(t.Context(), http.MethodGet, client.Prefix+"/status", nil, nil))

	entries := m.audits()
	require.Len(t, entries, 4)
	for i, want := range []struct{ who, from, what, reason, cause string }{
		{"admin", "127.0.0.1:", `PUT /api/v1/throttle { "moves_per_node": 2 }`, odd, ""},
		{"admin", "127.0.0.1:", `POST /api/v1/failover {"nodes": ["n7"], "who": "mallory", "reason": "x"}`, "", "unknown node"},
		{"admin", "127.0.0.1:", "POST /api/v1/nodes", "", "unknown field"}, // the content may be secret
		{"uid ", "unix socket, pid ", "POST /api/v1/janitor", odd, ""},
	} {
		e := entries[i]
		assert.True(t, strings.HasPrefix(e.Who, want.who), e.Who)
		assert.True(t, strings.HasPrefix(e.From, want.from), e.From)
		assert.Equal(t, want.what, e.What)
		assert.Equal(t, want.reason, e.Reason)
		assert.Contains(t, strings.Join(e.Cause, ": "), want.cause)
		assert.Equal(t, want.cause == "", len(e.Cause) == 0)
	}
}
