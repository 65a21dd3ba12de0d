package main

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// Helpers that the tests of runbooks and of advice share.

// documents are those of the bucket "orders".
type documents struct {
	clients []*kvclient.Client
	corpus  *workload.Corpus
}

// writeDocuments writes documents through the nodes at these addresses.
func writeDocuments(t *testing.T, count int, seeds []string) documents {
	t.Helper()
	api := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: seeds})
	t.Cleanup(api.Close)
	d := documents{clients: []*kvclient.Client{api}, corpus: workload.NewCorpus(workload.NewContent(1, 100), count)}
	require.NoError(t, workload.Load(t.Context(), d.clients, d.corpus, func(int) {}))
	return d
}

// require requires that no acknowledged write is lost.
func (d documents) require(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	lost, err := workload.VerifyDocuments(ctx, d.clients, d.corpus, func(int) {})
	require.NoError(t, err)
	require.Empty(t, lost)
}

// shell runs a line in a folder and returns its output, regardless of its exit status.
func shell(t *testing.T, dir, line string, vars ...string) (printed string, err error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-c", line)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), vars...)
	out, err := cmd.CombinedOutput()
	t.Logf("$ %s\n%s", line, out)
	return string(out), err
}

// ask queries the manager at a socket, retrying until one answers.
func ask(t *testing.T, socket, path string, out any) {
	t.Helper()
	api := client.NewSocketClient(socket)
	defer api.Close()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		require.NoError(c, api.Do(t.Context(), http.MethodGet, client.Prefix+path, nil, out))
	}, within, 10*time.Millisecond)
}
