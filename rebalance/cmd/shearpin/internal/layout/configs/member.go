package configs

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

// The keys of etcd.yaml that etcd only reads when a member starts without data.
const (
	initialCluster = "initial-cluster"
	initialState   = "initial-cluster-state"
)

// Member is the etcd member on a machine.
type Member struct {
	Name string `yaml:"name"`
	URL  string `yaml:"initial-advertise-peer-urls"`
	Data string `yaml:"data-dir"`
	// Cluster lists all etcd members as of this member's first start, as NAME=URL.
	Cluster string `yaml:"initial-cluster"`

	path string
}

// ReadMember reads etcd.yaml in a machine's folder.
func ReadMember(dir string) (Member, error) {
	m := Member{path: filepath.Join(dir, "etcd.yaml")}
	text, err := config.ReadYAML(m.path)
	if err != nil {
		return m, err
	}
	if err := yaml.Unmarshal(text, &m); err != nil {
		return m, fmt.Errorf("%s: %w", m.path, err)
	}
	if m.Name == "" || m.URL == "" || !filepath.IsAbs(m.Data) {
		return m, fmt.Errorf("%s needs name, initial-advertise-peer-urls and an absolute data-dir", m.path)
	}
	return m, nil
}

// Peers returns the URLs of the other members that the file lists.
func (m Member) Peers() (urls []string) {
	for entry := range strings.SplitSeq(m.Cluster, ",") {
		if _, url, found := strings.Cut(entry, "="); found && url != m.URL {
			urls = append(urls, url)
		}
	}
	return urls
}

// Join makes the member join a running etcd when it starts. peers are all members, as NAME=URL.
func (m Member) Join(peers []string) error {
	return edit(m.path, func(yaml.MapSlice) yaml.MapSlice {
		return yaml.MapSlice{{Key: initialCluster, Value: strings.Join(peers, ",")}, {Key: initialState, Value: "existing"}}
	})
}
