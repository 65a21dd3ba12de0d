package layout

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

const (
	// prometheusFolder has everything that Prometheus needs. No host can have its name.
	prometheusFolder = "_prometheus"
	prometheusFile   = "prometheus.yml"
	// readToken lets Prometheus read the metrics of managers and agents.
	readToken = "read.token"
	// metricsPort is where agents serve their metrics.
	metricsPort = 8093
)

var (
	//go:embed prometheus/prometheus.yml
	prometheusConfig []byte
	//go:embed prometheus/alerts.yaml
	alerts []byte
)

// Prometheus returns the path of Prometheus's configuration in a cluster's folder.
func Prometheus(dir string) string { return filepath.Join(dir, prometheusFolder, prometheusFile) }

// writePrometheus writes the folder for Prometheus. The targets are in files of their own, so that hosts can be added without replacing a
// configuration that the operator may have edited.
func (c *Cluster) writePrometheus(dir, privateDir string) error {
	dir = filepath.Join(dir, prometheusFolder)
	ca, caErr := os.ReadFile(filepath.Join(privateDir, trusted(privateDir, "ca.pem", "ca.pem")))
	token, tokenErr := os.ReadFile(filepath.Join(privateDir, readToken))
	if err := errors.Join(caErr, tokenErr, atomicfile.MkdirAll(dir, 0o750)); err != nil {
		return err
	}
	return errors.Join(
		write(filepath.Join(dir, "ca.pem"), ca, shared),
		writeNew(filepath.Join(dir, readToken), token, shared),
		writeNew(filepath.Join(dir, prometheusFile), prometheusConfig, shared),
		writeNew(filepath.Join(dir, "alerts.yaml"), alerts, shared),
		writeTargets(filepath.Join(dir, "managers.json"), c.managers(), controlPort),
		writeTargets(filepath.Join(dir, "agents.json"), c.Hosts, metricsPort),
	)
}

// writeTargets writes a file for Prometheus's file-based discovery.
func writeTargets(path string, hosts []Host, port int) error {
	targets := texts(hosts, func(h Host) string { return h.at(port) })
	text, err := json.MarshalIndent([]map[string][]string{{"targets": targets}}, "", "  ")
	if err != nil {
		return err
	}
	return write(path, append(text, '\n'), shared)
}

// WithoutReadToken returns the configurations in a written folder that don't let Prometheus in, such as those of an earlier release.
func (c *Cluster) WithoutReadToken(dir string) (paths []string, err error) {
	for _, h := range c.Hosts {
		names := []string{"agent.yaml"}
		if c.manages(h) {
			names = append(names, "cluster.yaml")
		}
		for _, name := range names {
			path := filepath.Join(dir, h.Name, name)
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			if !bytes.Contains(text, []byte(readToken)) {
				paths = append(paths, path)
			}
		}
	}
	return paths, nil
}
