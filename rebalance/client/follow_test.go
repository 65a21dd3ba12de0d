package client_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// scripted answers each path with its next handler, and repeats the last one.
func scripted(t *testing.T, script map[string][]http.HandlerFunc) *client.Client {
	t.Helper()
	return answering(t, func(w http.ResponseWriter, r *http.Request) {
		next := script[r.URL.Path]
		if len(next) == 0 {
			t.Errorf("nobody should ask for %s", r.URL.Path)
			return
		}
		if len(next) > 1 {
			script[r.URL.Path] = next[1:]
		}
		next[0](w, r)
	})
}

func says(body any) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { answer(w, http.StatusOK, body) }
}

func refuses(code string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		answer(w, http.StatusServiceUnavailable, client.Refusal{Error: &client.Problem{Code: code, Text: code}})
	}
}

func TestARebalanceIsFollowedFromOneManagerToTheNext(t *testing.T) {
	t.Parallel()
	complete := client.Update{Report: &rebalance.Report{ID: "b", RetryOf: "a", Outcome: rebalance.Complete}}
	interrupted := rebalance.Report{ID: "a", Outcome: rebalance.Interrupted}
	moving := client.Update{Progress: &rebalance.Progress{MovesPlanned: 7}}
	const progress, retry, report = client.Prefix + "/rebalances/a/progress", client.Prefix + "/retry", client.Prefix + "/reports/a"
	ended := func(reports ...rebalance.Report) map[string][]http.HandlerFunc {
		return map[string][]http.HandlerFunc{
			progress: {refuses(client.CodeNoRebalance)}, retry: {says(rebalance.PendingRetry{})},
			client.Prefix + "/reports": {says(reports)}, report: {refuses(client.CodeNotFound)},
		}
	}
	for name, c := range map[string]struct {
		script  map[string][]http.HandlerFunc
		want    rebalance.Outcome
		waiting int
		refused string
	}{
		"it goes on at once": {
			script: map[string][]http.HandlerFunc{progress: {says(moving), says(complete)}},
			want:   rebalance.Complete, waiting: 1,
		},
		"it is about to go on": {
			script: map[string][]http.HandlerFunc{
				progress: {
					says(client.Update{Problem: &client.Problem{Code: client.CodeFailed}}), refuses(client.CodeNoRebalance), says(complete),
				},
				retry: {says(rebalance.PendingRetry{RebalanceID: "a"})},
			},
			want: rebalance.Complete, waiting: 1,
		},
		"only a part of the manager was lost": {
			script: map[string][]http.HandlerFunc{
				progress: {says(client.Update{Report: &interrupted}), says(complete)},
				retry:    {says(rebalance.PendingRetry{RebalanceID: "a"})},
			},
			want: rebalance.Complete,
		},
		"it does not go on": {
			script: ended(interrupted),
			want:   rebalance.Interrupted,
		},
		"a manager has completed it, and was lost too": {
			script: ended(rebalance.Report{ID: "other", Outcome: rebalance.Failed}, *complete.Report, interrupted),
			want:   rebalance.Complete,
		},
		"so many were lost that its first report is gone": {
			script: ended(rebalance.Report{ID: "g", RetryOf: "a", Outcome: rebalance.Interrupted}),
			want:   rebalance.Interrupted,
		},
		"all its reports are gone": {
			script:  ended(),
			refused: client.CodeNotFound,
		},
		"the manager refuses to tell": {
			script:  map[string][]http.HandlerFunc{progress: {refuses(client.CodeUnauthorised)}},
			refused: client.CodeUnauthorised,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			waiting, api := 0, scripted(t, c.script)
			var last client.Update
			var lost error
			for last, lost = range api.FollowOn(t.Context(), "a", func(error) { waiting++ }) {
				require.True(t, lost == nil || c.refused != "", lost)
			}
			if c.refused != "" {
				var problem *client.Problem
				require.ErrorAs(t, lost, &problem)
				assert.Equal(t, c.refused, problem.Code)
				return
			}
			require.NotNil(t, last.Report)
			assert.Equal(t, c.want, last.Report.Outcome)
			assert.Equal(t, c.waiting, waiting)
		})
	}
}
