package folder

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout/configs"
)

// retiredManagers is the name of the file with the certificates of replaced managers. No
// configuration key refers to this file, so [Inherit] has to copy it explicitly.
const retiredManagers = "retired-managers.pem"

// Heir holds the configuration files and keys to install on a host that joins a running cluster.
// Its configuration includes settings copied from a running machine: see [Inherit].
type Heir struct {
	*configs.Inheritance

	own, donor tree
}

// Inherit builds the files for the named host, which is joining the cluster. It merges the files in
// the host's folder with the argument archive, a tar archive of a running machine's configuration
// files. The result is only in memory: nothing in dir changes.
func Inherit(c *layout.Cluster, dir, name string, archive []byte) (*Heir, error) {
	hosts := c.Named([]string{name})
	if len(hosts) == 0 {
		return nil, fmt.Errorf("%s has no host %q", dir, name)
	}
	all, treeErr := readTree(dir)
	donor, err := readArchive(archive)
	if err = errors.Join(treeErr, err); err != nil {
		return nil, err
	}
	h := &Heir{own: tree{}, donor: donor}
	for file, e := range all {
		if inner, found := strings.CutPrefix(file, name+"/"); found {
			h.own[inner] = e
		}
	}
	if h.Inheritance, err = configs.NewInheritance(c, hosts[0], donor["agent.yaml"].content); err != nil {
		return nil, err
	}
	files := []string{"agent.yaml", "cluster.yaml", "etcd.yaml"}
	if c.IsUnfinished() && !slices.Contains(c.Change.Joining, name) { // a running node only gets a manager
		files = files[1:]
	}
	for _, file := range files {
		if e, found := h.own[file]; found {
			if e.content, err = h.Merge(file, donor[file].content, e.content); err != nil {
				return nil, err
			}
			h.own[file] = e
		}
	}
	if e, found := donor[retiredManagers]; found && c.HasManager(hosts[0]) {
		h.own[retiredManagers] = e
	}
	return h, nil
}

// Pack returns the joining host's files as an archive, including those that it copies from the
// running machine (h.Files). It fails if one of those was missing from the archive that was passed
// to [Inherit].
func (h *Heir) Pack() ([]byte, error) {
	for source, target := range h.Files {
		e, found := h.donor[path.Clean(source)]
		if !found || !e.mode.IsRegular() {
			return nil, fmt.Errorf("the settings to inherit name the file %q, which their machine lacks", source)
		}
		h.own[target] = e
	}
	return h.own.pack()
}
