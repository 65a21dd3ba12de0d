package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/test/long"
)

func TestEveryCommandExitsWith4IfTheLeaderStopsBeforeItAnswers(t *testing.T) {
	long.Only(t)
	for name, stop := range map[string]http.HandlerFunc{
		"stopped": func(w http.ResponseWriter, _ *http.Request) {
			web.Answer(w, http.StatusServiceUnavailable, client.Refusal{Error: &client.Problem{Code: client.CodeClosing, Text: "stopped"}})
		},
		"lost during a refusal": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "100")
			w.WriteHeader(http.StatusInternalServerError)
		},
	} {
		folder := folderFor(t, stop)
		t.Chdir(t.TempDir())
		for _, c := range everyCommand(t) {
			if !c.hasFlag("control") || c.name == "collect" { // that one collects what it can without a manager
				continue
			}
			line := c.line
			if c.hasFlag("timeout") { // such a command waits for another leader
				line = strings.TrimSuffix(line, " --timeout 1s") + " --timeout 50ms"
			}
			_, stderr, status := enter(line, "--config", folder)
			assert.Equal(t, exitUnreachable, status, "%s, %s: %s", name, line, stderr)
		}
	}
}

func TestFollowingEventsExitsWith4WhenTheManagerEndsThem(t *testing.T) {
	_, stderr, status := enter("events --follow --config", folderFor(t, func(http.ResponseWriter, *http.Request) {}))
	assert.Equal(t, exitUnreachable, status, stderr)
}
