package interop

import (
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

var endure = flag.Duration("endure", 0, "how long TestResourcesLevelOff runs at least, such as 1h")

const (
	mebibyte = 1 << 20
	// Growth can only be judged if the first third of the rounds fills the backup folder.
	minRounds = 18
)

// margins say by how much the median of a run's last third may exceed that of its middle third: by
// a share of it, plus a fixed amount. A resource that grows linearly from zero exceeds it by two
// thirds. Sizes have wider margins, because they rise and fall with garbage collections and
// compactions.
var margins = map[string]struct{ share, fixed float64 }{
	"heap-MiB": {0.15, 2}, "rss-MiB": {0.15, 4}, "goroutines": {0.05, 5}, "descriptors": {0.05, 3}, "files": {0.1, 2}, "MiB": {0.25, 1},
}

// Each round has a crash or a failover, a node that leaves and returns, and a backup. The manager
// and the agents are never restarted, which would hide their leaks.
func TestResourcesLevelOff(t *testing.T) {
	needs.That(t, *endure > 0, "-endure")
	faults := []func(*crashCluster, int){
		(*crashCluster).crashAndRestart, (*crashCluster).crashAndFailOver, (*crashCluster).crashInRebalance, (*crashCluster).failOverAlive,
	}
	c := startCrashing(t)
	defer c.app.judge()
	var usage figures
	round := 0
	for began := time.Now(); round < minRounds || time.Since(began) < *endure; round++ {
		node := c.rng.IntN(len(c.engines))
		faults[round%len(faults)](c, node)
		c.awaitRecovery()
		c.complete(c.engines[node].name + "," + c.engines[(node+1)%len(c.engines)].name)
		c.complete(firstThree)
		c.run("backup", "create-cluster", "backups", "--config", "cluster/n0/cluster.yaml",
			"--keep", "2", fmt.Sprint("--full=", round%3 == 0))
		c.awaitRecovery()

		now := c.usage()
		usage.add("", now)
		line := fmt.Sprintf("round %d, %v, %d durable changes:", round+1, time.Since(began).Round(time.Second), c.app.acks.Load())
		for _, name := range slices.Sorted(maps.Keys(now)) {
			line += fmt.Sprintf(" %s=%.4g", name, now[name])
		}
		t.Log(line)
	}
	c.finish()

	for _, name := range slices.Sorted(maps.Keys(usage)) {
		thirds := figures{"middle": usage[name][round/3 : 2*round/3], "last": usage[name][2*round/3:]}
		middle, last, margin := thirds.median("middle"), thirds.median("last"), margins[filepath.Base(name)]
		t.Logf("%s: %.4g in the middle third, %.4g in the last", name, middle, last)
		if !strings.HasPrefix(name, "engine-logs/") { // they grow until each engine has 200 MiB
			assert.LessOrEqual(t, last, middle*(1+margin.share)+margin.fixed, "%s doesn't level off", name)
		}
	}
}

// usage returns the current resource usage. The names are an owner, a slash, and a key of
// [margins]. Agents are added up, and so are engines.
func (c *crashCluster) usage() map[string]float64 {
	usage := map[string]float64{}
	c.addMetrics(usage, "manager", hostAddress(0)+":"+c.control)
	c.addFiles(usage, "backups", "backups")
	for i, engine := range c.engines {
		c.addMetrics(usage, "agents", hostAddress(i)+":"+c.monitoring)
		dir := "cluster/" + engine.name
		c.addFiles(usage, "own", dir, "engine", "diverged") // saved diverged changes stay until an operator deletes them
		c.addFiles(usage, "engines", dir+"/engine", "log")
		c.addFiles(usage, "engine-logs", dir+"/engine/log")
	}
	return usage
}

func (h *hosts) addMetrics(usage map[string]float64, owner, addr string) {
	request, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, "https://"+addr+"/metrics", nil)
	require.NoError(h.t, err)
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(h.read("cluster/n0/read.token")))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: h.trusted, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}
	response, err := (&http.Client{Transport: transport, Timeout: killTimeout}).Do(request)
	require.NoError(h.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(h.t, err)
	metric := func(name string) (value float64) {
		_, line, _ := strings.Cut(string(text), "\n"+name+" ")
		_, err := fmt.Sscan(line, &value)
		require.NoError(h.t, err, "%s at %s: %s", name, addr, response.Status)
		return value
	}
	// roughly the live heap after the last garbage collection
	usage[owner+"/heap-MiB"] += metric("go_memstats_next_gc_bytes") / 2 / mebibyte
	usage[owner+"/rss-MiB"] += metric("process_resident_memory_bytes") / mebibyte
	usage[owner+"/goroutines"] += metric("go_goroutines")
	usage[owner+"/descriptors"] += metric("process_open_fds")
}

// addFiles counts the files below a folder, except for those in some subfolders.
func (c *crashCluster) addFiles(usage map[string]float64, owner, dir string, except ...string) {
	require.NoError(c.t, filepath.Walk(c.path(dir), func(_ string, info fs.FileInfo, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // a compaction has just replaced it
		case err != nil:
			return err
		case !info.IsDir():
			usage[owner+"/files"]++
			usage[owner+"/MiB"] += float64(info.Size()) / mebibyte
		case slices.Contains(except, info.Name()):
			return fs.SkipDir
		}
		return nil
	}))
}
