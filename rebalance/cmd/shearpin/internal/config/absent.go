package config

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Advice for when the configuration file is missing.
var (
	adviceManager = "name your configuration with --config FILE, or write one to start from: " + advice.NoConfiguration().Command
	adviceClient  = "say where the manager is, with --config FILE or --control SOCKET"
	adviceAgent   = "name the agent's configuration with --config FILE; docs/examples/agent.yaml is one"
)

func absent(err error, what string) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fmt.Errorf("%w; %s", err, what)
}
