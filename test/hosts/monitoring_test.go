package hosts

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

// startPrometheus types the manual's command on the operator's machine. Prometheus ends
// with the test.
func (d *deployment) startPrometheus() {
	command := strings.Fields(block(d.t, "monitoring.md", "prometheus --config.file"))
	prometheus := exec.CommandContext(context.Background(), command[0], append(command[1:], "--storage.tsdb.path", d.t.TempDir())...)
	var log strings.Builder
	prometheus.Dir, prometheus.Stderr = d.dir, &log
	require.NoError(d.t, prometheus.Start())
	t := d.t
	t.Cleanup(func() {
		assert.NoError(t, prometheus.Process.Kill())
		_ = prometheus.Wait() // it was killed
		if t.Failed() {
			t.Logf("the log of Prometheus:\n%s", &log)
		}
	})
}

// queryPrometheus returns the labels of the series that match an expression.
func queryPrometheus(ctx context.Context, expression string) (series []map[string]string, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet,
		"http://127.0.0.1:9090/api/v1/query?query="+url.QueryEscape(expression), nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var answer struct {
		Data struct {
			Result []struct{ Metric map[string]string }
		}
	}
	err = json.NewDecoder(response.Body).Decode(&answer)
	for _, result := range answer.Data.Result {
		series = append(series, result.Metric)
	}
	return series, err
}

// awaitSeries waits until the given number of series match an expression, and returns them. It logs
// when, and which alerts are firing then.
func (d *deployment) awaitSeries(since time.Time, count int, expression string) (series []map[string]string) {
	d.t.Helper()
	d.eventually(func(c *assert.CollectT) {
		var err error
		series, err = queryPrometheus(d.t.Context(), expression)
		require.NoError(c, err)
		assert.Len(c, series, count, expression)
	})
	alerts, err := queryPrometheus(d.t.Context(), `count by (alertname, severity) (ALERTS{alertstate="firing"})`)
	require.NoError(d.t, err)
	var names []string
	for _, alert := range alerts {
		names = append(names, alert["alertname"]+"/"+alert["severity"])
	}
	d.t.Logf("after %v: %d of %s; firing: %v", time.Since(since).Round(time.Second), count, expression, names)
	return series
}

func firingAlert(name, severity, node string) string {
	return fmt.Sprintf(`ALERTS{alertstate="firing",alertname=%q,severity=%q,node=%q}`, name, severity, node)
}

func TestMonitoringWorksStraightFromInit(t *testing.T) {
	needs.Program(t, "prometheus")
	d := newDeployment(t, 3)
	for _, h := range d.hosts {
		h.install()
	}
	const folder = "/var/lib/shearpin-engine"
	n1 := d.hosts[1]
	n1.mountSmallDisk(folder)
	n1.run("chown shearpin: " + folder + "; chmod 700 " + folder)
	size := n1.run("set -- $(df -B1 --output=used,avail " + folder + " | tail -n 1); echo $(($1 + $2))") // without root's blocks
	d.run(initCommands(t))
	d.startPrometheus()

	d.step("all managers and agents are scraped", func(s *deployment) {
		began := time.Now()
		s.awaitSeries(began, 6, "up == 1")
		s.awaitSeries(began, 3, "shearpin_node_machine_memory_available_bytes > 0")
		s.awaitSeries(began, 1, `shearpin_node_disk_size_bytes{node="n1"} == `+size)
		if *engine != "" {
			s.awaitSeries(began, 6, "shearpin_node_connections < shearpin_node_connections_limit")
		}
	})
	d.step("clean stops are not flapping", func(s *deployment) {
		n2 := s.hosts[2]
		n2.shearpin("auto-failover on --no-hand-over")
		status := func() (string, error) { return n2.try("cd /etc/shearpin; shearpin status") }
		for range 3 {
			n2.run("systemctl stop shearpin-engine")
			s.eventually(func(c *assert.CollectT) {
				output, err := status()
				assert.Contains(c, output, "n2 is down", err)
			})
			n2.run("systemctl start shearpin-engine")
			s.eventually(func(c *assert.CollectT) {
				output, err := status()
				assert.Regexp(c, `(?m)^n2 .* up\b`, output, err)
			})
			assert.NotContains(s.t, n2.shearpin("status"), "flapping")
		}
		n2.shearpin("wait --healthy")
	})
	d.step("a disk fills", func(s *deployment) {
		began := time.Now()
		n1.run(fmt.Sprintf("fallocate -l $(($(df --output=avail %[1]s | tail -n 1) - 16000))K %[1]s/filler", folder))
		s.awaitSeries(began, 1, firingAlert("ShearpinNodeDiskNearlyFull", "warning", "n1"))
		assert.Regexp(s.t, `n1: its disk is 9\d% full`, n1.shearpin("status"))

		began = time.Now()
		n1.fill(folder + "/filler")
		n1.run("cd /etc/shearpin; for key in $(seq 12); do head -c 20000 /dev/urandom | base64 -w 0 | xargs shearpin set orders $key; done")
		s.awaitSeries(began, 1, firingAlert("ShearpinNodeFull", "critical", "n1"))

		began = time.Now()
		n1.run("rm " + folder + "/filler")
		n1.shearpin("wait --healthy")
		s.awaitSeries(began, 0, `ALERTS{severity="critical"}`)
	})
	// Alerts are slowest if the leader is lost too.
	failedOver := firingAlert("ShearpinFailedOverAutomatically", "warning", "")
	d.step("the host of the leader dies and returns", func(s *deployment) {
		h, _ := (&tutorial{deployment: s}).managers()
		h.cut()
		began := time.Now()
		s.awaitSeries(began, 1, failedOver)
		h.boot()
		s.awaitSeries(began, 1, "shearpin_auto_failover_count == 0")
		s.awaitSeries(began, 0, failedOver+` or ALERTS{severity="critical"}`)
		s.run("shearpin wait --healthy --managers")
	})
	d.step("it dies with slower settings", func(s *deployment) {
		s.run("shearpin auto-failover on --after 2m --rebuild-after 1m")
		h, _ := (&tutorial{deployment: s}).managers()
		h.cut()
		began, down := time.Now(), firingAlert("ShearpinNodeDown", "critical", h.node())
		s.awaitSeries(began, 1, down)
		s.awaitSeries(began, 1, failedOver+" and on () "+down)
		s.awaitSeries(began, 0, `ALERTS{alertstate="firing",severity="critical"}`)
	})
}
