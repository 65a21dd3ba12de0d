package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

func TestAHandoverAsksForPermissionUnlessTheStopIsCertain(t *testing.T) {
	const execStop, pod = "MAINPID SERVICE_RESULT", "KUBERNETES_SERVICE_HOST"
	asks := handover.Call{Kind: handover.Permission}
	for i, c := range []struct {
		variables string
		flag      *bool
		want      handover.Call
	}{
		{"", nil, asks},
		{"MAINPID", nil, asks},
		{"", new(true), handover.Call{}},
		{execStop, nil, handover.Call{BySystemd: true}},
		{execStop, new(true), handover.Call{BySystemd: true}},
		{execStop, new(false), asks},
		{pod, nil, handover.Call{Kind: handover.Advisory}},
		{pod, new(true), handover.Call{}},
		{pod, new(false), asks},
	} {
		environment := map[string]string{}
		for name := range strings.FieldsSeq(c.variables) {
			environment[name] = "1"
		}
		assert.Equal(t, c.want, (&engineCommand{Certain: c.flag}).call(func(name string) string { return environment[name] }), "case %d", i)
	}
}

func TestAHandoverWithoutALimitEndsBeforeSystemdKillsIt(t *testing.T) {
	unit, err := os.ReadFile("packaging/systemd/shearpin-engine.service")
	require.NoError(t, err)
	var limit timing.Span
	require.NoError(t, limit.UnmarshalText(regexp.MustCompile(`TimeoutStopSec=(.*)`).FindSubmatch(unit)[1]))
	timeout := (&engineCommand{Timeout: new(timing.Span)}).timeout(handover.Certain)
	assert.Greater(t, timeout, handover.LongestDefault)
	assert.Less(t, timeout, time.Duration(limit))
}
