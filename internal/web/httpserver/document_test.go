package httpserver

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/protocol"
)

var update = flag.Bool("update", false, "write the list of metrics in docs/reference/metrics.md")

const (
	document  = "../../../docs/reference/metrics.md"
	listBegin = "<!-- begin generated metrics -->\n"
	listEnd   = "<!-- end generated metrics -->\n"
)

// telling is a fake broker that reports every statistic that has a metric.
type telling struct{ played }

func (*telling) Stats() []protocol.Stat {
	names := []string{"log_first", "requests_send", "requests_refused_stale", "limit_topics"}
	for _, f := range statMetrics {
		names = append(names, f.stat)
	}
	var list []protocol.Stat
	for _, name := range names {
		list = append(list, protocol.Stat{Name: name, Value: 1})
	}
	return list
}

func (*telling) Distributions() (list []broker.Distribution) {
	for _, d := range distributions {
		list = append(list, broker.Distribution{Name: d.name, Counts: []uint64{0}})
	}
	return list
}

func (*telling) Members() []protocol.Member {
	return []protocol.Member{
		{Name: "a", Role: protocol.RoleLeader, Voter: true, DiskShort: true},
		{Name: "b", LagBytes: 7, LagMs: 1500, SkewMs: -250, Diverged: true},
	}
}

func (*telling) EachGroup(_ []string, visit func(*broker.GroupFigures) bool) {
	for _, topic := range []string{"t", "u"} { // a limit of the group must have one series
		visit(&broker.GroupFigures{Group: "g", Topic: topic, Budget: 1, KeyBudget: 1, Burst: 2, KeyBurst: 2})
	}
}

func (*telling) MeasureGroups(_ []string, visit func(*broker.GroupMeasures) bool) {
	visit(&broker.GroupMeasures{Group: "g", Redelivered: map[string]uint64{"failed": 0}})
}

func (*telling) MeasureTasks(func(string) bool) []broker.TaskMeasures {
	x := broker.TaskMeasures{Group: "g", Topic: "t"}
	x.Task = "shop.charge"
	return []broker.TaskMeasures{x}
}

func (*telling) UnwantedTags(func(string) bool) []broker.UnwantedTag {
	return []broker.UnwantedTag{{Group: "g", Topic: "t", Tag: "refund"}}
}

// metricNames returns all metrics of the broker, as Prometheus sees them.
func metricNames(t *testing.T) map[string]*dto.MetricFamily {
	t.Helper()
	s, url := start(t)
	s.Attach(&telling{})
	all := map[string]*dto.MetricFamily{}
	for _, path := range []string{"/metrics", "/metrics/groups?group=g", "/metrics/tasks?group=g"} {
		_, text := get(t, url+path)
		maps.Copy(all, parse(t, text))
	}
	maps.DeleteFunc(all, func(name string, _ *dto.MetricFamily) bool { return !strings.HasPrefix(name, "leasemq_") })
	return all
}

func TestReferenceMetrics(t *testing.T) {
	all := metricNames(t)
	stats := map[string]string{}
	for _, f := range statMetrics {
		if stats[f.metric] = "`" + f.stat + "`"; f.label != "" {
			stats[f.metric] = "`" + strings.TrimSuffix(f.stat, strings.ReplaceAll(f.value, "-", "_")) + "*`"
		}
	}
	list := "\n| Metric | Type | Labels | Statistic | Description |\n|---|---|---|---|---|\n"
	for _, name := range slices.Sorted(maps.Keys(all)) {
		var labels []string
		for _, l := range all[name].Metric[0].Label {
			labels = append(labels, l.GetName())
		}
		list += fmt.Sprintf("| `%s` | %s | %s | %s | %s |\n", name, strings.ToLower(all[name].GetType().String()),
			strings.Join(labels, ", "), stats[name], all[name].GetHelp())
	}
	list += "\n"
	b, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, found := strings.Cut(string(b), listBegin)
	have, after, ended := strings.Cut(rest, listEnd)
	if !found || !ended {
		t.Fatalf("%s has no place for the list", document)
	}
	switch {
	case have == list:
	case *update:
		if err := os.WriteFile(document, []byte(before+listBegin+list+listEnd+after), 0o644); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("%s is out of date; run: go test ./cmd/leasemq ./internal/web/httpserver -run TestReference -update", document)
	}
}
