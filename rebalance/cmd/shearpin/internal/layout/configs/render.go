// Package configs writes the configurations of a cluster's machines, and edits them without losing
// the operators' changes.
package configs

import (
	"bytes"
	"embed"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

//go:embed *.yaml
var templates embed.FS

// wildcardAddress returns the address at which a host listens on all of its interfaces:
// 0.0.0.0:PORT, or [::]:PORT for an IPv6 host. A host can't always listen on the address by which
// others reach it, because in a cloud none of its interfaces may have that address.
func wildcardAddress(h layout.Host, port int) string {
	if strings.Contains(h.Address, ":") {
		return layout.Host{Address: "::"}.At(port)
	}
	return layout.Host{Address: "0.0.0.0"}.At(port)
}

// Render returns a host's agent.yaml, cluster.yaml or etcd.yaml with the default settings.
func Render(c *layout.Cluster, name string, h layout.Host) ([]byte, error) {
	form, err := template.New(name).Funcs(template.FuncMap{
		"quote": strconv.Quote, // YAML reads Go's escapes
		"at":    layout.Host.At, "everywhere": func(port int) string { return wildcardAddress(h, port) },
	}).ParseFS(templates, name)
	if err != nil {
		return nil, err
	}
	var text bytes.Buffer
	err = form.Execute(&text, map[string]any{
		"Cluster": c, "Host": h, "Managers": c.ManagerHosts(), "Several": c.Managers > 1,
		"Engine": layout.EnginePort, "Agent": layout.AgentPort, "Control": layout.ControlPort,
		"Management": layout.ManagementPort, "Metrics": layout.MetricsPort,
	})
	if err == nil {
		err = checkRendered(filepath.Join(h.Name, name), text.Bytes())
	}
	return text.Bytes(), err
}

// checkRendered returns an error if the manager or the agent would reject a generated configuration
// file. It doesn't check the files that the configuration refers to. The deployment script does
// that later, when it checks the configuration again on the machine.
func checkRendered(path string, text []byte) (err error) {
	switch filepath.Base(path) {
	case "agent.yaml":
		_, err = config.ParseAgent(path, text)
	case "cluster.yaml":
		_, err = config.Parse(path, text)
	}
	return err
}
