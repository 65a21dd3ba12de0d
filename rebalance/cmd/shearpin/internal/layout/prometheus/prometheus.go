// Package prometheus writes the files with which Prometheus monitors a cluster.
package prometheus

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/authority"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

const (
	prometheusFile = "prometheus.yml"
	alertsFile     = "alerts.yaml"
)

var (
	//go:embed prometheus.yml
	prometheusConfig []byte
	//go:embed alerts.yaml
	alerts []byte
)

// Path returns the path of Prometheus's configuration in a cluster's folder.
func Path(dir string) string { return filepath.Join(dir, layout.PrometheusFolder, prometheusFile) }

// Write writes the folder for Prometheus. The targets are in files of their own, so that hosts can
// be added without replacing a configuration that the operator may have edited.
func Write(c *layout.Cluster, dir, privateDir string) error {
	dir = filepath.Join(dir, layout.PrometheusFolder)
	ca, caErr := os.ReadFile(filepath.Join(privateDir, authority.Trusted(privateDir, "ca.pem", "ca.pem")))
	token, tokenErr := os.ReadFile(filepath.Join(privateDir, layout.ReadToken))
	if err := errors.Join(caErr, tokenErr, atomicfile.MkdirAll(dir, 0o750)); err != nil {
		return err
	}
	return errors.Join(
		layout.WriteFile(filepath.Join(dir, "ca.pem"), ca, layout.SharedMode),
		layout.WriteNew(filepath.Join(dir, layout.ReadToken), token, layout.SharedMode),
		layout.WriteNew(filepath.Join(dir, prometheusFile), prometheusConfig, layout.SharedMode),
		layout.WriteNew(filepath.Join(dir, alertsFile), alerts, layout.SharedMode),
		writeTargets(filepath.Join(dir, "managers.json"), c.ManagerHosts(), layout.ControlPort),
		writeTargets(filepath.Join(dir, "agents.json"), c.Hosts, layout.MetricsPort),
	)
}

// releasedAlerts maps each release to the first digits of the SHA-256 of the Prometheus alerts file
// that it wrote. A file with one of these hashes has not been edited by the operator.
var releasedAlerts = map[string]string{
	"0.5": "ed3d36c1908fc951",
	"0.6": "f02865a610f2937b",
	"0.7": "ec6f42446012b61b",
	"0.8": "1c4cd0464b6199f2",
	"0.9": "e677b96ed11c0a98",
	"1.0": "17deb252a1b62864",
	"1.1": "96a6ea5938edb83d",
	"1.2": "96a6ea5938edb83d",
	"1.3": "dad62ac6f99e37aa",
	"1.4": "547b7c58fe1460f7",
}

// UpgradeAlerts replaces an earlier release's alerts in a cluster's folder, unless they have been
// edited. It tells the operator on out what is left to do.
func UpgradeAlerts(dir string, out io.Writer) error {
	path := filepath.Join(dir, layout.PrometheusFolder, alertsFile)
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) || bytes.Equal(old, alerts) {
		return nil
	} else if err != nil {
		return err
	}
	if !slices.Contains(slices.Collect(maps.Values(releasedAlerts)), fmt.Sprintf("%.8x", sha256.Sum256(old))) {
		fmt.Fprintf(out, "%s was kept: it may have your edits. Compare it with /usr/share/shearpin/alerts.yaml on a machine.\n", path)
		return nil
	}
	if err := layout.WriteFile(path, alerts, layout.SharedMode); err != nil {
		return err
	}
	fmt.Fprintf(out, "%s had the alerts of an earlier release, and was updated. Reload Prometheus.\n", path)
	return nil
}

// writeTargets writes a file for Prometheus's file-based discovery.
func writeTargets(path string, hosts []layout.Host, port int) error {
	targets := layout.Texts(hosts, func(h layout.Host) string { return h.At(port) })
	text, err := json.MarshalIndent([]map[string][]string{{"targets": targets}}, "", "  ")
	if err != nil {
		return err
	}
	return layout.WriteFile(path, append(text, '\n'), layout.SharedMode)
}

// WithoutReadToken returns the paths of the agents' and managers' configuration files that don't
// mention the token with which Prometheus reads metrics. An upgrade doesn't add it to existing
// files.
func WithoutReadToken(c *layout.Cluster, dir string) (paths []string, err error) {
	for _, h := range c.Hosts {
		names := []string{"agent.yaml"}
		if c.HasManager(h) {
			names = append(names, "cluster.yaml")
		}
		for _, name := range names {
			path := filepath.Join(dir, h.Name, name)
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			if !bytes.Contains(text, []byte(layout.ReadToken)) {
				paths = append(paths, path)
			}
		}
	}
	return paths, nil
}
