package httpserver

import (
	"encoding/json"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

var metricName = regexp.MustCompile(`\bleasemq_[a-z0-9_]+`)

// The alerts and the dashboard query only metrics that exist.
func TestDeployedNamesExist(t *testing.T) {
	all := metricNames(t)
	for _, path := range []string{"../../../deploy/prometheus/alerts.yml", "../../../deploy/grafana/leasemq.json"} {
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

// Each panel has a query, a unique ID and its own position.
func TestDashboardIsWhole(t *testing.T) {
	b, err := os.ReadFile("../../../deploy/grafana/leasemq.json")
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

const (
	alertTestsFile        = "../../../deploy/prometheus/alerts_test.yml"
	outboxAlertTestsFile  = "../../../deploy/prometheus/outbox-alerts_test.yml"
	gatewayAlertTestsFile = "../../../deploy/prometheus/gateway-alerts_test.yml"
	standbyAlertTestsFile = "../../../deploy/prometheus/standby-alerts_test.yml"
)

func TestAlertRulesPassTheirUnitTests(t *testing.T) {
	program, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("there is no promtool")
	}
	tests := exec.Command(program, "test", "rules", alertTestsFile, outboxAlertTestsFile, gatewayAlertTestsFile,
		standbyAlertTestsFile)
	if out, err := tests.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestEveryAlertFiresInAUnitTest(t *testing.T) {
	var rules struct {
		Groups []struct{ Rules []struct{ Alert string } }
	}
	var unit struct {
		Tests []struct {
			Cases []struct {
				Alert  string `yaml:"alertname"`
				Firing []any  `yaml:"exp_alerts"`
			} `yaml:"alert_rule_test"`
		}
	}
	for path, into := range map[string]any{"../../../deploy/prometheus/alerts.yml": &rules, alertTestsFile: &unit} {
		text, err := os.ReadFile(path)
		if err == nil {
			err = yaml.Unmarshal(text, into)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	fires := map[string]bool{}
	for _, test := range unit.Tests {
		for _, c := range test.Cases {
			fires[c.Alert] = fires[c.Alert] || len(c.Firing) > 0
		}
	}
	if !fires["LeasemqDown"] {
		t.Error("no alert fires for a dead broker")
	}
	for _, group := range rules.Groups {
		for _, rule := range group.Rules {
			if !fires[rule.Alert] {
				t.Errorf("%s has no case in which %s fires", alertTestsFile, rule.Alert)
			}
		}
	}
}
