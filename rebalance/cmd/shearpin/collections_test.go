package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestScopesAndCollectionsAreManagedByCommand(t *testing.T) {
	rc := inDrill(t, 2, "--replicas 1")
	assert.Contains(t, rc.run("collections create orders shop"), "created the scope shop")
	rc.run("collections create orders _default.carts --max-ttl 1d")
	assert.EqualValues(t, 86400, rc.collections("orders")["carts"])
	assert.Regexp(t, `_default._default +bucket\s+_default.carts +86400s\s+shop \(empty scope\)`, rc.run("collections list orders"))
	rc.run("collections edit orders _default.carts --max-ttl none")
	listed := rc.run("collections list orders")
	assert.Regexp(t, `carts +none`, listed)

	for line, refusal := range map[string]string{
		"list other":                               "other",
		"create orders shop":                       "already exists",
		"create orders other.carts":                "not found",
		"create orders shop.a/b":                   "Can only contain",
		"create orders other --max-ttl 60":         "a scope has no maximum TTL",
		"create orders shop.a --max-ttl=-2":        "must be in range",
		"edit orders _default.carts":               "--max-ttl",
		"edit orders _default.carts --max-ttl 1ms": "whole seconds",
		"edit orders _default.carts --max-ttl 1d":  "such as 86401",
		"delete orders _default.carts":             "--yes",
		"delete orders shop":                       "all its collections",
		"delete orders _default._default":          "can't be created again",
		"delete orders _default --yes":             "not allowed",
		"delete orders shop. --yes":                "not found",
	} {
		printed, status := rc.enter(new(transcript), "collections %s", line)
		assert.NotEqual(t, exitComplete, status, line)
		assert.Contains(t, printed, refusal, line)
	}
	assert.Equal(t, listed, rc.run("collections list orders"))

	rc.run("collections delete orders _default.carts --yes")
	assert.NotContains(t, rc.collections("orders"), "carts")
	rc.stopNodes(rc.nodes[1])
	assert.Contains(t, rc.run("collections delete orders shop --yes"), "still pending")
	assert.NotContains(t, rc.run("collections list orders"), "shop")
}
