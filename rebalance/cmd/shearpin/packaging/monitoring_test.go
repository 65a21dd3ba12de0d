package packaging

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const alerts = "../internal/layout/prometheus/alerts.yaml"

// promtool is built without the discovery of cloud services, which is more than half of its source.
// go tool takes no tags.
func promtool(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, "go", append([]string{"run", "-tags", "remove_all_sd", "github.com/prometheus/prometheus/cmd/promtool"}, args...)...)
}

func TestAlertsFireWhenTheyShould(t *testing.T) {
	promtool(t, "check", "rules", "--lint-fatal", alerts)
	promtool(t, "test", "rules", "monitoring/alerts_test.yaml")
	tests := read(t, "monitoring/alerts_test.yaml")
	for _, alert := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(read(t, alerts), -1) {
		assert.Contains(t, tests, "- alertname: "+alert[1]+"\n", "no test sees it fire")
	}
}

func TestEachAlertLinksToTheManual(t *testing.T) {
	link := regexp.MustCompile(`runbook_url: \S+/(docs/[\w-]+\.md)#(\S+)`)
	for _, alert := range strings.Split(read(t, alerts), "- alert:")[1:] {
		found := link.FindStringSubmatch(alert)
		require.NotNil(t, found, alert)
		page := strings.ReplaceAll(read(t, top+found[1]), "'", "") // anchors leave apostrophes out
		assert.Regexp(t, `(?im)^#+ `+strings.ReplaceAll(found[2], "-", " ")+`\??$`, page, alert)
	}
}

// queries are those of the dashboard's panels.
func queries(t *testing.T) (all []string) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(t, json.Unmarshal([]byte(read(t, "monitoring/dashboard.json")), &dashboard))
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			all = append(all, strings.ReplaceAll(target.Expr, "$__rate_interval", "1m"))
		}
	}
	require.NotEmpty(t, all)
	return all
}

func TestTheQueriesOfTheDashboardAreValid(t *testing.T) {
	rules := "groups:\n- name: dashboard\n  rules:\n"
	for i, query := range queries(t) {
		rules += fmt.Sprintf("  - {record: panel%d, expr: %q}\n", i, query)
	}
	file := filepath.Join(t.TempDir(), "rules.yaml")
	require.NoError(t, os.WriteFile(file, []byte(rules), 0o600))
	promtool(t, "check", "rules", file)
}

// A query for a metric or label that doesn't exist doesn't fail, but never returns anything.
// test/arch compares the manual's table with the code.
func TestOnlyMetricsThatExistAreUsed(t *testing.T) {
	labels := map[string]string{}
	listed := regexp.MustCompile("`(shearpin_\\w+)(?:{([\\w,]+)})?`")
	for _, found := range listed.FindAllStringSubmatch(read(t, top+"docs/monitoring.md"), -1) {
		labels[found[1]] += found[2] + " job instance le "
	}
	metric, label := regexp.MustCompile(`shearpin_\w+`),
		regexp.MustCompile(`\$labels\.(\w+)|(\w+)(?:=|!=|=~|!~)"|(?:by|without) \(([^)]*)\)`)
	for _, text := range append(queries(t), strings.Split(read(t, alerts), "- alert:")[1:]...) {
		known := ""
		for _, name := range metric.FindAllString(text, -1) {
			name = strings.TrimSuffix(name, "_bucket")
			assert.Contains(t, labels, name)
			known += labels[name] + " "
		}
		words := func(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }
		for _, found := range label.FindAllStringSubmatch(text, -1) {
			assert.Subset(t, words(known), words(strings.Join(found[1:], " ")), text)
		}
	}
}
