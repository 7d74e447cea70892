package httpserver

import (
	"bytes"
	"io"
	"math"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/leasemq/leasemq/client"
)

// parse reads metrics as Prometheus does, and checks that their names keep to its conventions and no value is negative.
func parse(t *testing.T, text string) map[string]*dto.MetricFamily {
	t.Helper()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range problems {
		t.Errorf("%s: %s", x.Metric, x.Text)
	}
	for name, f := range families {
		for _, m := range f.Metric {
			if v := valueOf(m); v < 0 && !strings.HasSuffix(name, "_skew_seconds") || math.IsNaN(v) {
				t.Errorf("%s is %v", name, v)
			}
		}
	}
	return families
}

func valueOf(m *dto.Metric) float64 {
	switch {
	case m.Histogram != nil:
		return m.Histogram.GetSampleSum()
	case m.Summary != nil:
		return m.Summary.GetSampleSum()
	case m.Counter != nil:
		return m.Counter.GetValue()
	}
	return m.Gauge.GetValue()
}

// value returns the value of the series with the given label values.
func value(t *testing.T, families map[string]*dto.MetricFamily, name string, labels ...string) float64 {
	t.Helper()
	f := families[name]
	if f == nil {
		t.Errorf("there is no %s", name)
		return -1
	}
next:
	for _, m := range f.Metric {
		for i, v := range labels {
			if i >= len(m.Label) || m.Label[i].GetValue() != v {
				continue next
			}
		}
		return valueOf(m)
	}
	t.Errorf("there is no %s of %q", name, labels)
	return -1
}

// notMetrics lists the statistics that have no metric, with the reason.
var notMetrics = map[string]string{
	"messages_redelivered": "the sum of those by cause", "sessions_ended": "the sum of those by cause",
	"messages_waiting": "leasemq_messages_backing_off, and part of leasemq_messages_ready", "messages_unsettled": "leased, backing off and given back",
	"messages_for_keys": "leasemq_messages_waiting_for_keys, and part of leasemq_messages_ready", "messages_noted": "bounded by dead letters and checkpoints", "messages_kept_unread": "part of deleting old log", "messages_copied_forward": "part of deleting old log",
	"delay_sent": "part of leasemq_messages_sent_total", "delay_rescheduled": "few ask", "delay_pending_bytes": "few ask",
	"delay_error_max_ms": "leasemq_delayed_lateness_seconds", "delay_index_memory": "process memory", "delay_index_runs": "for developers",
	"delay_index_entries": "for developers", "delay_index_bytes": "for developers",
	"disk_reserve_short": "leasemq_state", "drain_left_ms": "leasemq_state", "epoch": "no quantity", "lease_clock_ms": "no quantity",
	"index_holes": "leasemq_index_entries_mended_total",
	"log_first":   "leasemq_log_bytes", "log_committed": "a position", "log_synced": "a position", "log_written": "a position",
	"log_flush_us_max": "leasemq_log_flush_duration_seconds", "log_flush_us_total": "the same", "log_flushes": "the same", "log_flushed_bytes": "leasemq_log_flush_size_bytes",
	"snapshot_next": "a position", "snapshot_position": "a position", "snapshot_frozen_us_max": "a maximum since the start",
	"producers_busy": "its limit is what counts", "producer_sequences": "the same",
	"settled_kept": "bounded", "settled_kept_bytes": "bounded",
}

// madeOtherwise matches the statistics that are exported by dedicated code, or by the Go runtime and process
// collectors.
var madeOtherwise = regexp.MustCompile("^(requests|limit|delay_error_within|gc|process)_")

// After some traffic, the metrics parse, follow the Prometheus conventions and have the right values. Every statistic
// has a metric, or a reason for having none.
func TestMetricsOfABroker(t *testing.T) {
	e, c := startEngine(t)
	send(t, c, "jobs", 10)
	s, held := pop(t, c, "g", "jobs", 4)
	ctx := within(t)
	if err := s.Extend(ctx, held[0], patience); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Ack(ctx, held[0], held[1]); err != nil {
		t.Fatal(err)
	}
	if err := s.Release(ctx, held[2], 0); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Ack(ctx, held[2]); err == nil {
		t.Fatal("a message that was given back is acked")
	}
	h, url := start(t)
	h.Attach(e)
	code, text := get(t, url+"/metrics")
	if code != http.StatusOK {
		t.Fatal(code, text)
	}
	got := parse(t, text)
	for _, x := range []struct {
		name  string
		value float64
		label string
	}{
		{"leasemq_messages_sent_total", 10, ""}, {"leasemq_messages_popped_total", 4, ""}, {"leasemq_messages_acked_total", 2, ""},
		{"leasemq_messages_ready", 7, ""}, {"leasemq_messages_leased", 1, ""}, {"leasemq_messages_backing_off", 0, ""},
		{"leasemq_lease_renewals_total", 1, ""}, {"leasemq_acks_refused_total", 1, ""}, {"leasemq_sessions", 1, ""},
		{"leasemq_lease_renewals_before_ack", 1, ""}, {"leasemq_state", 1, "ready"}, {"leasemq_state", 0, "recovering"},
		{"leasemq_topics", 1, ""}, {"leasemq_groups", 1, ""}, {"leasemq_connections", 1, ""},
	} {
		labels := []string{x.label}
		if x.label == "" {
			labels = nil
		}
		if v := value(t, got, x.name, labels...); v != x.value {
			t.Errorf("%s%q is %v, not %v", x.name, labels, v, x.value)
		}
	}
	if n := got["leasemq_lease_work_seconds"].Metric[0].Histogram.GetSampleCount(); n != 2 {
		t.Errorf("%d acks were timed, not 2", n)
	}
	if value(t, got, "leasemq_disk_left_bytes") == 0 || value(t, got, "go_goroutines") == 0 || value(t, got, "process_start_time_seconds") == 0 {
		t.Error("the disk, the runtime or the process is missing")
	}
	known := map[string]bool{}
	for _, f := range statMetrics {
		known[f.stat] = true
		if got[f.metric] == nil && !strings.HasPrefix(f.stat, "cluster_") { // a single broker has none of these
			t.Errorf("%s is made of %s, which the broker does not tell", f.metric, f.stat)
		}
	}
	for _, d := range distributions {
		if got[d.metric] == nil {
			t.Errorf("%s is made of %s, which the broker does not tell", d.metric, d.name)
		}
	}
	for _, x := range e.Stats() {
		if !known[x.Name] && notMetrics[x.Name] == "" && !madeOtherwise.MatchString(x.Name) {
			t.Errorf("%s is no metric: add it to figures, or say why in notMetrics", x.Name)
		}
	}
}

// The response covers each topic of the requested groups, and no other group.
func TestMetricsOfGroups(t *testing.T) {
	e, c := startEngine(t)
	h, url := start(t)
	h.Attach(e)
	if code, text := get(t, url+"/metrics/groups?group=.*"); code != http.StatusOK || text != "" {
		t.Errorf("without groups: %d %s", code, text)
	}
	send(t, c, "jobs", 5)
	send(t, c, "mails", 2)
	s, held := pop(t, c, "pay", "jobs", 3)
	pop(t, c, "pay-late", "mails", 1)
	if _, err := s.Ack(within(t), held[0]); err != nil {
		t.Fatal(err)
	}
	_, text := get(t, url+"/metrics/groups?group=pay")
	got := parse(t, text)
	for name, want := range map[string]float64{
		"leasemq_group_messages_ready": 2, "leasemq_group_messages_leased": 2, "leasemq_group_messages_backing_off": 0, "leasemq_group_dead_letters": 0,
		"leasemq_group_messages_settled_total": 1, "leasemq_group_sessions": 1, "leasemq_group_paused": 0,
	} {
		if v := value(t, got, name, "pay", "jobs"); v != want || len(got[name].Metric) != 1 {
			t.Errorf("%s is %v, not %v: %v", name, v, want, got[name].Metric)
		}
	}
	if want := len(groupMetrics) + len(measureMetrics) + 6; len(got) != want {
		t.Errorf("%d metrics, not %d", len(got), want)
	}
	for query, want := range map[string]int{"group=pay.*": 2, "group=pay&group=pay-late": 2, "group=.*&topic=mails": 1} {
		_, text := get(t, url+"/metrics/groups?"+query)
		if got := parse(t, text); len(got["leasemq_group_sessions"].GetMetric()) != want {
			t.Errorf("%s: %s", query, text)
		}
	}
	for query, want := range map[string]struct {
		code int
		says string
	}{
		"":                          {400, "which groups?"},
		"topic=jobs":                {400, "which groups?"},
		"group=nobody":              {404, "no group"},
		"group=pa":                  {404, "no group"},
		"group=(":                   {400, "missing closing )"},
		"group=%zz":                 {400, "invalid URL escape"},
		"name=pay":                  {400, `"name" is unknown`},
		"group=(a{1000}){1000}":     {400, "invalid repeat count"},
		"group=" + longText(1001):   {400, "longer than 1000 bytes"},
		"group=%3Cscript%3E(&x=1":   {400, ""},
		"group=pay&group=%00%ff%0a": {400, ""},
	} {
		code, text := get(t, url+"/metrics/groups?"+query)
		if code != want.code || !strings.Contains(text, want.says) {
			t.Errorf("%.50s: %d %.300s", query, code, text)
		}
	}
	if code, text := get(t, url+"/metrics?group=pay"); code != http.StatusBadRequest || !strings.Contains(text, "/metrics/groups") {
		t.Errorf("%d %.300s", code, text)
	}
}

func longText(n int) string { return strings.Repeat("x", n) }

// A client that does not read its responses blocks neither other scrapes nor Detach.
func TestSlowReaderHoldsUpNobody(t *testing.T) {
	e, c := startEngine(t)
	send(t, c, "jobs", 1)
	h, url := start(t)
	h.Attach(e)
	slow, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer slow.Close()
	if err := slow.(*net.TCPConn).SetReadBuffer(1); err != nil {
		t.Fatal(err)
	}
	request := []byte("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
	if _, err := slow.Write(bytes.Repeat(request, 200)); err != nil { // some 8 MB of answers
		t.Fatal(err)
	}
	one := make([]byte, 1)
	if _, err := io.ReadFull(slow, one); err != nil { // the answers have begun
		t.Fatal(err)
	}
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 5 {
				if code, text := get(t, url+"/metrics"); code != http.StatusOK {
					t.Errorf("%d %.300s", code, text)
				}
			}
		})
	}
	all.Wait()
	pop(t, c, "g", "jobs", 1)
	h.Detach() // would wait for a scrape that holds the broker
}

// The metrics count the unowned and the moving queues of an assigned group.
func TestMetricsOfAssignedGroups(t *testing.T) {
	e, c := startEngine(t)
	h, url := start(t)
	h.Attach(e)
	ctx := within(t)
	if err := c.CreateGroupWith(ctx, "g", client.GroupOptions{Assigned: true}); err != nil {
		t.Fatal(err)
	}
	join := func(topic string) *client.Session {
		t.Helper()
		s, err := c.Register(ctx, "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.JoinTopic(ctx, topic, client.JoinOptions{}); err != nil {
			t.Fatal(err)
		}
		return s
	}
	for _, topic := range []string{"jobs", "mails"} {
		if err := c.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: 4}); err != nil {
			t.Fatal(err)
		}
	}
	if err := join("mails").Close(ctx); err != nil {
		t.Fatal(err)
	}
	join("jobs")
	join("jobs")
	_, text := get(t, url+"/metrics/groups?group=g")
	got := parse(t, text)
	for _, x := range []struct {
		topic           string
		unowned, moving float64
	}{{"jobs", 0, 2}, {"mails", 4, 0}} {
		unowned, moving := value(t, got, "leasemq_group_queues_unowned", "g", x.topic), value(t, got, "leasemq_group_queues_moving", "g", x.topic)
		if unowned != x.unowned || moving != x.moving {
			t.Errorf("%s: %v queues without an owner and %v that are to move, not %v and %v", x.topic, unowned, moving, x.unowned, x.moving)
		}
	}
}
