package processes

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// Restarts asks the agents how many times replications were restarted. Agents also count restarts
// while there was no manager.
func (c *Cluster) Restarts(ctx context.Context) (restarts int, err error) {
	for _, node := range c.nodes {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node.Monitoring+"/metrics", nil)
		if err != nil {
			return 0, err
		}
		request.Close = true // no further requests follow
		answer, err := http.DefaultClient.Do(request)
		if err != nil {
			return 0, err
		}
		metrics, err := io.ReadAll(answer.Body)
		if err = errors.Join(err, answer.Body.Close()); err != nil {
			return 0, err
		}
		restarts += Sum(string(metrics), "shearpin_replication_restarts_total")
	}
	return restarts, nil
}

// Sum adds up the values of a metric.
func Sum(metrics, name string) (total int) {
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, name+"{") {
			fields := strings.Fields(line)
			n, _ := strconv.ParseFloat(fields[len(fields)-1], 64) // can't fail: the Prometheus library wrote the number
			total += int(n)
		}
	}
	return total
}
