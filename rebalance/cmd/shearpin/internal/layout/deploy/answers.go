package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// This file contains the checks that a plan's shell script can't make by itself, because they have
// to parse JSON or YAML. The running script pipes a machine's output into the shearpin program,
// which calls these functions: see operator/decide.sh.

// CheckNodes returns an error if the cluster has a node whose name or address isn't in the given
// lists. That suggests that the operator's description of the cluster is out of date. An empty list
// of addresses allows any address.
//
// The first argument lists the cluster's nodes. It is either the output of "shearpin nodes --json",
// or a manager's configuration file, in which only the addresses are checked.
func CheckNodes(answer []byte, names, addresses []string) error {
	const stale = "The folder is out of date, or the machine belongs to another cluster. Get a copy from whoever made the last change"
	var listed struct{ Nodes []struct{ Name, Addr string } }
	source, isLive := "the cluster", json.Unmarshal(answer, &listed.Nodes) == nil
	if !isLive {
		source = "the manager's cluster.yaml"
		if err := yaml.Unmarshal(answer, &listed); err != nil || len(answer) == 0 {
			return errors.Join(errors.New("the machine has not listed the nodes"), err)
		}
	}
	for _, node := range listed.Nodes {
		if isLive && !slices.Contains(names, node.Name) {
			return fmt.Errorf("the folder lacks the node %s. %s", printable.Line(node.Name), stale)
		}
		if host, _, err := net.SplitHostPort(node.Addr); err == nil && len(addresses) > 0 && !slices.Contains(addresses, host) {
			return fmt.Errorf("the folder lacks the machine %s, which %s lists. %s", printable.Line(host), source, stale)
		}
	}
	return nil
}

// HadBackups reports whether the output of status --json has a bucket with a completed backup.
func HadBackups(answer []byte) (bool, error) {
	var status struct {
		Error   any
		Buckets []struct {
			Backup struct {
				Completed time.Time
				Retired   bool
			}
		}
	}
	if err := json.Unmarshal(answer, &status); err != nil || status.Error != nil {
		return false, errors.Join(errors.New("no manager reports whether there were backups"), err)
	}
	for _, b := range status.Buckets {
		if !b.Backup.Completed.IsZero() || b.Backup.Retired {
			return true, nil
		}
	}
	return false, nil
}
