package main

import (
	"fmt"
	"regexp"
	"runtime/debug"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/release"
)

// build describes this program's source, as recorded by the go command.
type build struct {
	commit string
	// date is the commit's date, so that builds are reproducible.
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
	var b build
	// After go install, the commit is only known from the pseudo-version.
	if found := regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})`).FindStringSubmatch(info.Main.Version); found != nil {
		b.date, _ = time.Parse("20060102150405", found[1]) // on error, the date stays unknown
		b.commit = found[2]
	}
	for _, setting := range info.Settings {
		switch setting.Key {
		case "vcs.revision":
			b.commit = setting.Value[:min(12, len(setting.Value))]
		case "vcs.time":
			b.date, _ = time.Parse(time.RFC3339, setting.Value) // on error, the date stays unknown
		case "vcs.modified":
			b.modified = setting.Value == "true"
		}
	}
	return b
}

// String is what --version prints.
func (b build) String() string {
	if b.commit == "" {
		return release.Name
	}
	text := fmt.Sprintf("%s, commit %s of %s", release.Name, b.commit, b.date.UTC().Format(time.DateOnly))
	if b.modified {
		text += ", with changes"
	}
	return text
}
