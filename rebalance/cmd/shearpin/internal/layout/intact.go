package layout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// CheckIntact refuses a folder that has machines' files, but lacks a CA, a secret or cluster.json. Generating a new CA or password would lock the
// machines out of their own cluster.
func (c *Cluster) CheckIntact(dir string) error {
	configurations, err := fs.Glob(os.DirFS(dir), "*/agent.yaml")
	if err != nil {
		return err
	}
	if len(configurations) == 0 && !c.stored {
		return nil
	}
	needed := []string{"ca.pem", "ca.key", "password", "admin.token"}
	if c.Managers > 1 && !c.etcdIsNew(dir) {
		needed = append(needed, "etcd/ca.pem", "etcd/ca.key")
	}
	// An interrupted first call has not written cluster.json yet. The file is only required if there are folders of unknown hosts.
	if slices.ContainsFunc(configurations, func(path string) bool {
		return !slices.ContainsFunc(c.Hosts, func(h Host) bool { return h.Name == filepath.Dir(path) })
	}) {
		needed = append(needed, description)
	}
	var missing []string
	for _, name := range needed {
		switch file, err := os.Stat(filepath.Join(dir, private, name)); {
		case errors.Is(err, fs.ErrNotExist), err == nil && file.Size() == 0:
			missing = append(missing, name)
		case err != nil:
			return err
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("%s belongs to an existing cluster, but %s lacks %s: put the files back, see the runbook \"The private folder is lost\", or use another --folder for a new cluster",
			dir, filepath.Join(dir, private), strings.Join(missing, ", "))
	}
	return nil
}

// etcdIsNew reports whether the cluster is growing to several managers, and no machine has files for etcd yet.
func (c *Cluster) etcdIsNew(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, c.Hosts[0].Name, "etcd-ca.pem"))
	return c.unfinished && c.Change.IntoEtcd && errors.Is(err, fs.ErrNotExist)
}
