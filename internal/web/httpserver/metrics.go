package httpserver

import (
	"net/http"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/protocol"
)

// Each scrape queries the broker, and nothing is cached. /metrics is built from the broker's stats and distributions
// (statmetrics.go), and /metrics/groups from its data per group (groups.go, groupmeasures.go).

// desc returns the description of a metric without constant labels.
func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

var (
	buildInfo = desc("leasemq_build_info",
		"Always 1. The labels have the versions of the broker and of Go.", "version", "goversion")
	stateInfo = desc("leasemq_state",
		"1 for the current state of the broker, as /readyz reports it, and 0 for the other states.", "state")

	messagesReady      = desc("leasemq_messages_ready", "Ready messages in all groups.")
	messagesBackingOff = desc("leasemq_messages_backing_off",
		"Retrying messages in all groups, which wait for their next attempt.")
	messagesForKeys = desc("leasemq_messages_waiting_for_keys",
		"Blocked messages in all groups, which wait for their order key.")
	messagesUnread = desc("leasemq_messages_unread",
		"Messages that wait for the first group of their topic.")
	logKept = desc("leasemq_log_kept_bytes",
		"Log that retention must keep for the largest backlog, if any. The group is empty for a topic without a group.", "group", "topic")
	logKeptForResults = desc("leasemq_log_kept_for_results_bytes",
		"Log that retention must keep for results, if they are the largest backlog. The group has the most of them.", "group")
	messagesOldest = desc("leasemq_messages_ready_oldest_seconds",
		"Age of the oldest ready message, measured from when it was sent or due.")
	leaseOldest = desc("leasemq_lease_oldest_seconds",
		"Age of the oldest lease in any group, or 0 if there is none.")
	logBytes = desc("leasemq_log_bytes", "Size of the log.")

	requestTime = desc("leasemq_request_duration_seconds",
		"Time from reading a request to answering it. For pops, this includes waiting for a message.", "type")
	requestsRefused   = desc("leasemq_requests_refused_total", "Requests answered with an error, by type.", "type")
	requestsAbandoned = desc("leasemq_requests_unanswered_total",
		"Requests whose connection closed before the response.", "type")
	requestBytes = desc("leasemq_request_received_bytes_total", "Bytes received in requests.", "type")
	answerBytes  = desc("leasemq_request_sent_bytes_total", "Bytes sent in responses.", "type")
	refusals     = desc("leasemq_refusals_total", "Requests answered with an error, by status.", "status")

	limit = desc("leasemq_limit", "Current value of each limit. Most limits can be set with --limit.", "name")
)

// brokerCollector exports the metrics of /metrics. It is an unchecked collector, whose Describe sends nothing, because
// the set of metrics depends on which requests the broker has served.
type brokerCollector struct {
	s       *Server
	version string
}

func (c brokerCollector) Describe(chan<- *prometheus.Desc) {}

func (c brokerCollector) Collect(ch chan<- prometheus.Metric) {
	ch <- gauge(buildInfo, 1, c.version, runtime.Version())
	now := c.s.condition().state
	for _, x := range states {
		ch <- gauge(stateInfo, oneIf(x == now), strings.ReplaceAll(string(x), "-", "_"))
	}
	c.s.withBroker(func(b Broker) {
		collectGroups(ch, b)
		collectStats(ch, b.Stats())
		collectDistributions(ch, b.Distributions())
		collectMembers(ch, b)
	})
}

func collectGroups(ch chan<- prometheus.Metric, b Broker) {
	all := b.AllGroups()
	ch <- gauge(messagesReady, float64(all.Ready))
	ch <- gauge(messagesBackingOff, float64(all.BackingOff))
	ch <- gauge(messagesForKeys, float64(all.ForKeys))
	ch <- gauge(messagesUnread, float64(all.Unread))
	ch <- gauge(logKept, float64(all.KeptLog), all.KeptGroup, all.KeptTopics)
	ch <- gauge(logKeptForResults, float64(all.ResultsLog), all.ResultsGroup)
	ch <- gauge(messagesOldest, all.Oldest.Seconds())
	oldest := time.Duration(0)
	for _, age := range b.OldestLeases() {
		oldest = max(oldest, age)
	}
	ch <- gauge(leaseOldest, oldest.Seconds())
}

func collectStats(ch chan<- prometheus.Metric, list []protocol.Stat) {
	stats := make(map[string]uint64, len(list))
	for _, x := range list {
		stats[x.Name] = x.Value
		if name, ok := strings.CutPrefix(x.Name, "limit_"); ok {
			ch <- gauge(limit, float64(x.Value), strings.ReplaceAll(name, "_", "-"))
		}
	}
	for i := range statMetrics {
		f := &statMetrics[i]
		v, ok := stats[f.stat]
		if !ok {
			continue
		}
		var labels, values []string
		if f.label != "" {
			labels, values = []string{f.label}, []string{f.value}
		}
		kind, scaled := prometheus.GaugeValue, float64(v)
		if f.per != 0 {
			scaled /= f.per
		}
		if f.counter() {
			kind = prometheus.CounterValue
		}
		ch <- prometheus.MustNewConstMetric(desc(f.metric, f.help, labels...), kind, scaled, values...)
	}
	ch <- gauge(logBytes, float64(stats["log_appended"]-min(stats["log_first"], stats["log_appended"])))
	collectRequests(ch, stats)
}

func collectRequests(ch chan<- prometheus.Metric, stats map[string]uint64) {
	for _, code := range protocol.Opcodes() {
		name := strings.ToLower(code.String())
		key := "requests_" + name
		n := stats[key]
		if n == 0 {
			continue
		}
		ch <- prometheus.MustNewConstSummary(requestTime, n, float64(stats[key+"_us_total"])/usPerSecond, nil, name)
		ch <- counter(requestsRefused, stats[key+"_refused"], name)
		ch <- counter(requestsAbandoned, stats[key+"_unanswered"], name)
		ch <- counter(requestBytes, stats[key+"_bytes_received"], name)
		ch <- counter(answerBytes, stats[key+"_bytes_sent"], name)
	}
	for _, status := range protocol.Statuses() {
		name := strings.ToLower(status.String())
		if n := stats["requests_refused_"+name]; n > 0 {
			ch <- counter(refusals, n, name)
		}
	}
}

func collectDistributions(ch chan<- prometheus.Metric, list []broker.Distribution) {
	named := make(map[string]*broker.Distribution, len(list))
	for i := range list {
		named[list[i].Name] = &list[i]
	}
	for _, x := range distributions {
		d := named[x.name]
		if d == nil {
			continue
		}
		ch <- histogram(desc(x.metric, x.help), d, x.per)
	}
}

func gauge(d *prometheus.Desc, v float64, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func counter(d *prometheus.Desc, v uint64, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// metrics returns the handler for /metrics. It gathers all metrics before it sends the first byte, so a slow client
// holds no lock of the broker.
func (s *Server) metrics() http.Handler {
	all := promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if q := r.URL.Query(); q.Has("group") || q.Has("topic") {
			writeText(w, http.StatusBadRequest, "single groups are at /metrics/groups?group=REGEX")
			return
		}
		all.ServeHTTP(w, r)
	})
}
