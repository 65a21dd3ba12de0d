package main

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/internal/util/release"
)

func TestTheVersionShowsCommitAndDate(t *testing.T) {
	noted := []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123456789abcdef0123"},
		{Key: "vcs.time", Value: "2026-03-04T05:06:07Z"},
		{Key: "vcs.modified", Value: "true"},
	}
	for want, info := range map[string]*debug.BuildInfo{
		", commit 0123456789ab of 2026-03-04, with changes": {Main: debug.Module{Version: "v1.2.0+dirty"}, Settings: noted},
		", commit abcdef012345 of 2026-01-02": {
			Main: debug.Module{Version: "v0.0.0-20260102030405-abcdef012345"},
		},
		"": {Main: debug.Module{Version: "(devel)"}},
	} {
		assert.Equal(t, "shearpin "+release.Version+want, buildOf(info).String())
	}
}
