package main

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// costStep is a line of testdata/costs.txt that does something.
type costStep struct {
	text    string
	isTimed bool
	// routes are the routes of the control API that the step times besides itself.
	routes []string
}

// readCosts returns the steps in testdata/costs.txt, and the features that it skips.
func readCosts(t testing.TB) (steps []costStep, skipped []string) {
	text, err := os.ReadFile("testdata/costs.txt")
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		switch verb, rest, _ := strings.Cut(strings.TrimSpace(line), " "); verb {
		case "", "#":
		case "time", "do":
			step := costStep{text: rest, isTimed: verb == "time"}
			if text, routes, found := strings.Cut(rest, " | "); found {
				step.text, step.routes = text, strings.Split(routes, ", ")
			}
			steps = append(steps, step)
		case "skip":
			features, reason, _ := strings.Cut(rest, ": ")
			require.NotEmpty(t, reason, line)
			skipped = append(skipped, strings.Split(features, ", ")...)
		default:
			require.Fail(t, "unknown verb", line)
		}
	}
	return steps, skipped
}

// controlRoutes returns the routes of the control API, such as "GET /api/v1/status".
func controlRoutes(t *testing.T) (routes []string) {
	text, err := os.ReadFile("../../client/openapi.json")
	require.NoError(t, err)
	var api struct {
		Paths map[string]map[string]any `json:"paths"`
	}
	require.NoError(t, json.Unmarshal(text, &api))
	for path, methods := range api.Paths {
		delete(methods, "parameters")
		for method := range methods {
			routes = append(routes, strings.ToUpper(method)+" "+path)
		}
	}
	return routes
}

// We tune what we time, so a new command or route needs a line in testdata/costs.txt. Hidden
// commands are steps of the others.
func TestEveryFeatureIsTimedOrSaysWhyNot(t *testing.T) {
	parser, err := grammar(new(commandLine), streams{}, func(int) {})
	require.NoError(t, err)
	steps, skipped := readCosts(t)
	timed := map[string]bool{}
	steps = slices.DeleteFunc(steps, func(s costStep) bool { return !s.isTimed })
	for _, step := range steps {
		for _, route := range step.routes {
			timed[route] = true
		}
		if words := strings.Fields(step.text); words[0] == "control" {
			timed[words[1]+" "+strings.Replace(words[2], "$REPORT", "{id}", 1)] = true
		}
	}
	features := controlRoutes(t)
	for _, leaf := range parser.Model.Leaves(true) {
		name := strings.TrimPrefix(leaf.FullPath(), "shearpin ")
		features = append(features, name)
		timed[name] = slices.ContainsFunc(steps, func(s costStep) bool { return strings.HasPrefix(s.text+" ", "shearpin "+name+" ") })
	}
	for _, feature := range features {
		assert.NotEqual(t, timed[feature], slices.Contains(skipped, feature),
			"%q needs either a row or a reason in testdata/costs.txt", feature)
	}
	assert.Subset(t, features, slices.AppendSeq(skipped, maps.Keys(timed)), "testdata/costs.txt names a feature that is gone")
}
