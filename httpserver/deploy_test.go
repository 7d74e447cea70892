package httpserver

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var metricName = regexp.MustCompile(`\bleasemq_[a-z0-9_]+`)

// TestDeployedNamesExist: the alerts and the dashboard ask for metrics that there are.
func TestDeployedNamesExist(t *testing.T) {
	all := metricNames(t)
	for _, path := range []string{"../deploy/prometheus/alerts.yml", "../deploy/grafana/leasemq.json"} {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		names := metricName.FindAllString(string(b), -1)
		if len(names) < 15 {
			t.Errorf("%s asks for %d metrics only", path, len(names))
		}
		for _, name := range names {
			family := all[name]
			for _, end := range []string{"_bucket", "_count", "_sum"} {
				if base := all[strings.TrimSuffix(name, end)]; family == nil && base != nil && (base.Metric[0].Histogram != nil || base.Metric[0].Summary != nil && end != "_bucket") {
					family = base
				}
			}
			if family == nil {
				t.Errorf("%s asks for %s, which does not exist", path, name)
			}
		}
	}
}

// TestDashboardIsWhole: each panel has a query, an own id and an own place.
func TestDashboardIsWhole(t *testing.T) {
	b, err := os.ReadFile("../deploy/grafana/leasemq.json")
	if err != nil {
		t.Fatal(err)
	}
	type place struct{ X, Y int }
	var board struct {
		Panels []struct {
			ID          int
			Type, Title string
			GridPos     place
			Targets     []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(b, &board); err != nil {
		t.Fatal(err)
	}
	ids, places := map[int]bool{}, map[place]bool{}
	for _, p := range board.Panels {
		if ids[p.ID] || places[p.GridPos] || p.Title == "" || p.Type != "row" && (len(p.Targets) == 0 || p.Targets[0].Expr == "") {
			t.Errorf("panel %d, %q, is not whole", p.ID, p.Title)
		}
		ids[p.ID], places[p.GridPos] = true, true
	}
	if len(board.Panels) < 20 {
		t.Errorf("there are %d panels", len(board.Panels))
	}
}

// TestAlertOfQueuesWithoutOwner: it comes after a minute, and not for a group that has no consumer at all.
func TestAlertOfQueuesWithoutOwner(t *testing.T) {
	program, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("there is no promtool")
	}
	rules, err := filepath.Abs("../deploy/prometheus/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	text := fmt.Sprintf(`rule_files: [%q]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - {series: 'leasemq_group_queues_unowned{group="works",topic="mails"}', values: '4x20'}
      - {series: 'leasemq_group_sessions{group="works",topic="mails"}', values: '2x20'}
      - {series: 'leasemq_group_queues_unowned{group="gone",topic="mails"}', values: '4x20'}
      - {series: 'leasemq_group_sessions{group="gone",topic="mails"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 45s, alertname: LeasemqQueuesWithoutOwner, exp_alerts: []}
      - eval_time: 2m
        alertname: LeasemqQueuesWithoutOwner
        exp_alerts:
          - exp_labels: {severity: warning, group: works, topic: mails}
            exp_annotations: {summary: "works has consumers, and none of them has 4 of the queues of mails.", command: leasemq group offsets works}
`, rules)
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(program, "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
