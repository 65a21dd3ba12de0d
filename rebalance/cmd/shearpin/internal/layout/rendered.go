package layout

import (
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// checkRendered refuses a configuration that the manager or the agent would refuse. The script checks it again on the machine, along with its files.
func checkRendered(path string, text []byte) (err error) {
	switch filepath.Base(path) {
	case "agent.yaml":
		_, err = config.ParseAgent(path, text)
	case "cluster.yaml":
		_, err = config.Parse(path, text)
	}
	return err
}
