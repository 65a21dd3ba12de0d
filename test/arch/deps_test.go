package arch

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

// unwanted are modules that a program which embeds Shearpin must not get: each brings a cluster
// technology or a framework that the program chooses for itself, or does not need.
var unwanted = []string{
	"google.golang.org/grpc",
	"k8s.io",
	"github.com/hashicorp/consul",
	"go.etcd.io/etcd",
	"github.com/coreos/etcd",
	"github.com/labstack/echo",
	"github.com/labstack/gommon",
	"github.com/go-zookeeper",
	"github.com/samuel/go-zookeeper",
	"github.com/asynkron/protoactor-go/cluster",
	"github.com/asynkron/protoactor-go/remote",
}

// byCommand are the dependencies that the command needs, to keep its store in etcd.
var byCommand = []string{"google.golang.org/grpc", "go.etcd.io/etcd"}

func TestUnwantedDependenciesStayOut(t *testing.T) {
	long.Only(t)
	goFiles(t) // reading the sources makes the test cache notice changed imports
	core := compiled(t, "./actors/...", "./supervisor/...", "./dcp/...", "./rebalance")
	require.Contains(t, core, "github.com/asynkron/protoactor-go/actor", "the list is not that of the core's build")
	command := compiled(t, "./rebalance/...")
	for _, prefix := range unwanted {
		for _, dep := range core {
			assert.Falsef(t, within(dep, prefix), "%s is compiled into the core", dep)
		}
		for _, dep := range command {
			assert.Falsef(t, within(dep, prefix) && !slices.Contains(byCommand, prefix), "%s is compiled into the command", dep)
		}
	}
}

// compiled lists all that packages are built of.
func compiled(t *testing.T, packages ...string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list", "-deps"}, packages...)...)
	cmd.Dir = root
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoErrorf(t, err, "go list: %s", stderr.String())
	return strings.Fields(string(out))
}

// A program that embeds the manager with its own store does not depend on etcd.
func TestOnlyTheCommandAndItsStoreImportEtcd(t *testing.T) {
	for _, s := range goFiles(t) {
		if within(s.dir, "rebalance/cmd/shearpin") || s.dir == "rebalance/store/etcd" || s.dir == "test/support/etcdtest" {
			continue
		}
		for _, imported := range s.imports() {
			for _, prefix := range append(byCommand, module+"/rebalance/store/etcd") {
				assert.Falsef(t, within(imported, prefix), "%s imports %s", s.file, imported)
			}
		}
	}
}
