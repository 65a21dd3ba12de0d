package main

import (
	"cmp"
	"fmt"
	"regexp"
	"runtime/debug"
	"time"
)

// build is what this program was made from, as far as the go command has noted it.
type build struct {
	version, commit string
	// date is that of the commit, so that building it again gives the same program.
	date     time.Time
	modified bool
}

func thisBuild() build {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return build{}
	}
	return buildOf(info)
}

func buildOf(info *debug.BuildInfo) build {
	b := build{version: info.Main.Version}
	// After go install, only the version of a commit without a tag says which it is.
	if found := regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})`).FindStringSubmatch(b.version); found != nil {
		b.date, _ = time.Parse("20060102150405", found[1]) // or it stays unknown
		b.commit = found[2]
	}
	for _, setting := range info.Settings {
		switch setting.Key {
		case "vcs.revision":
			b.commit = setting.Value[:min(12, len(setting.Value))]
		case "vcs.time":
			b.date, _ = time.Parse(time.RFC3339, setting.Value) // or it stays unknown
		case "vcs.modified":
			b.modified = setting.Value == "true"
		}
	}
	return b
}

// release names the program and its version, for managers that show their agents.
func (b build) release() string { return "shearpin " + cmp.Or(b.version, "(unknown version)") }

// String is what --version prints.
func (b build) String() string {
	if b.commit == "" {
		return b.release() + ", commit unknown: it is only recorded by go build in a git clone"
	}
	text := fmt.Sprintf("%s, commit %s of %s", b.release(), b.commit, b.date.UTC().Format(time.DateOnly))
	if b.modified {
		text += ", with changes"
	}
	return text
}
