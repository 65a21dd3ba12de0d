package config

import (
	"log/slog"

	"github.com/shearpin/shearpin/rebalance/internal/remote/nodeagent"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// These checks call the startup code of a manager or an agent, so that --check can't accept a
// configuration that would fail at startup. They only run if all other checks have passed. The
// other checks come first because they can report the line that an error is on.

func (ck *checker) managerStart() {
	if ck.c.invalid || len(ck.errors) > 0 {
		return
	}
	options, err := ck.c.Cluster(slog.New(slog.DiscardHandler))
	if err == nil {
		options, err = settings.Check(options)
	}
	if m := options.Management; ck.noError("", err) && m.Listen != "" && !m.Disabled {
		if _, err := settings.ManagementTLS(&options); err != nil {
			ck.errorf("management.certificate", "is missing: %v", err)
		}
	}
}

func (a *Agent) checkStart(ck *checker) {
	if a.invalid || len(ck.errors) > 0 {
		return
	}
	options, err := a.Config(slog.New(slog.DiscardHandler))
	if err == nil {
		_, err = settings.CheckAgent(options)
	}
	ck.noError("", err)
	ck.noError("state", nodeagent.CheckState(a.Resolve(a.State), a.Node))
}
