package main

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTheVersionShowsCommitAndDate(t *testing.T) {
	noted := []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123456789abcdef0123"}, {Key: "vcs.time", Value: "2026-03-04T05:06:07Z"}, {Key: "vcs.modified", Value: "true"},
	}
	for want, info := range map[string]*debug.BuildInfo{
		"shearpin v1.2.0+dirty, commit 0123456789ab of 2026-03-04, with changes": {Main: debug.Module{Version: "v1.2.0+dirty"}, Settings: noted},
		"shearpin v0.0.0-20260102030405-abcdef012345, commit abcdef012345 of 2026-01-02": {
			Main: debug.Module{Version: "v0.0.0-20260102030405-abcdef012345"},
		},
		"shearpin (devel), commit unknown: it is only recorded by go build in a git clone": {Main: debug.Module{Version: "(devel)"}},
	} {
		assert.Equal(t, want, buildOf(info).String())
	}
}
