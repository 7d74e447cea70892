package httpserver

import (
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/leasemq/broker"
)

const (
	// maxGroupRows limits a response to about 8 MB, plus 1 KB for each idle group. A row is one topic of one group.
	maxGroupRows = 10_000
	// measuredRows is how many rows the measurements of a group count as, unless it is idle.
	measuredRows = 5
	// maxPatternBytes bounds the memory that a regular expression may take.
	maxPatternBytes = 1000
)

// groupMetric is a metric with a series for each topic of each group.
type groupMetric struct {
	name, help string
	value      func(*broker.GroupFigures) float64
}

var groupMetrics = []groupMetric{
	{"leasemq_group_messages_ready",
		"Ready messages. The count may include messages that the group's tag filter will skip.",
		func(f *broker.GroupFigures) float64 { return float64(f.Ready) }},
	{"leasemq_group_messages_leased", "Leased messages.",
		func(f *broker.GroupFigures) float64 { return float64(f.Leased) }},
	{"leasemq_group_messages_backing_off", "Retrying messages, which wait for their next attempt.",
		func(f *broker.GroupFigures) float64 { return float64(f.BackingOff) }},
	{"leasemq_group_messages_suspended", "Suspended jobs, which sleep, or wait for a signal or for their children.",
		func(f *broker.GroupFigures) float64 { return float64(f.Suspended) }},
	{"leasemq_group_messages_waiting_for_keys", "Blocked messages, which wait for their order key.",
		func(f *broker.GroupFigures) float64 { return float64(f.ForKeys) }},
	{"leasemq_group_keys_held",
		"Order keys whose messages are blocked by a key limit or by an earlier leased or retrying message.",
		func(f *broker.GroupFigures) float64 { return float64(f.HeldKeys) }},
	{"leasemq_group_queues_unowned", "Queues of an assigned group that have no owner.",
		func(f *broker.GroupFigures) float64 { return float64(f.Unowned) }},
	{"leasemq_group_queues_moving", "Queues of an assigned group that are moving to another consumer.",
		func(f *broker.GroupFigures) float64 { return float64(f.Moving) }},
	{"leasemq_group_dead_letters", "Dead letters.",
		func(f *broker.GroupFigures) float64 { return float64(f.Dead) }},
	{"leasemq_group_messages_ready_oldest_seconds",
		"Age of the oldest ready message, measured from when it was sent or due.",
		func(f *broker.GroupFigures) float64 { return f.Oldest.Seconds() }},
	{"leasemq_group_messages_settled_total", "Messages that the group has finished since it began to read the topic.",
		func(f *broker.GroupFigures) float64 { return float64(f.Settled) }},
	{"leasemq_group_sessions", "Live sessions of the group. The value is the same for each of its topics.",
		func(f *broker.GroupFigures) float64 { return float64(f.Sessions) }},
	{"leasemq_group_max_running",
		"The group's limit on the leased messages of all its topics together, or 0 if it has none.",
		func(f *broker.GroupFigures) float64 { return float64(f.MaxRunning) }},
	{"leasemq_group_paused", "1 while the group is paused, otherwise 0.",
		func(f *broker.GroupFigures) float64 { return oneIf(f.Paused) }},
}

// limitMetric is a metric with one series for each group that has the limit, so that other groups cost nothing.
type limitMetric struct {
	name, help string
	value      func(*broker.GroupFigures) (value float64, isSet bool)
}

var limitMetrics = []limitMetric{
	{"leasemq_group_budget_units", "The units that the group may book per period. Absent without a budget.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.Budget), f.Budget != 0 }},
	{"leasemq_group_budget_period_seconds", "The period of the group's budget.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.BudgetPerMs) / 1000, f.Budget != 0 }},
	{"leasemq_group_budget_booked_units",
		"The units that count against the group's budget now. Upward corrections can make them exceed it.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.Booked), f.Budget != 0 }},
	{"leasemq_group_budget_bookings_waiting", "Bookings that wait for the group's budget, but not for that of a key.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.WaitingBookings), f.Budget != 0 }},
	{"leasemq_group_key_budget_units", "The group's rule key-budget. Absent without that rule.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.KeyBudget), f.KeyBudget != 0 }},
	{"leasemq_group_key_budget_period_seconds", "The period of the group's rule key-budget.",
		func(f *broker.GroupFigures) (float64, bool) {
			return float64(f.KeyBudgetPerMs) / 1000, f.KeyBudget != 0
		}},
	{"leasemq_group_burst", "The jobs that the group's rate lets start at once. Absent if that is 1.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.Burst), f.Burst > 1 }},
	{"leasemq_group_key_burst", "The jobs that the rate of a key lets start at once. Absent if that is 1.",
		func(f *broker.GroupFigures) (float64, bool) { return float64(f.KeyBurst), f.KeyBurst > 1 }},
}

// rowsCollector exports groupMetrics and limitMetrics for rows that were already fetched from the broker.
type rowsCollector []broker.GroupFigures

func (c rowsCollector) Describe(chan<- *prometheus.Desc) {}

func (c rowsCollector) Collect(ch chan<- prometheus.Metric) {
	for _, m := range groupMetrics {
		kind := prometheus.GaugeValue
		if strings.HasSuffix(m.name, "_total") {
			kind = prometheus.CounterValue
		}
		d := desc(m.name, m.help, "group", "topic")
		for i := range c {
			ch <- prometheus.MustNewConstMetric(d, kind, m.value(&c[i]), c[i].Group, c[i].Topic)
		}
	}
	for _, m := range limitMetrics {
		d := desc(m.name, m.help, "group")
		for i := range c { // the rows of a group are adjacent
			if value, isSet := m.value(&c[i]); isSet && (i == 0 || c[i].Group != c[i-1].Group) {
				ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, c[i].Group)
			}
		}
	}
}

// groupMetrics serves /metrics/groups: the metrics of the groups and topics that match the query.
func (s *Server) groupMetrics(w http.ResponseWriter, r *http.Request) {
	groups, topics, err := readPatterns(r.URL.RawQuery)
	if err != nil {
		writeText(w, http.StatusBadRequest, err.Error())
		return
	}
	var rows rowsCollector
	var measured measuresCollector
	var demands demandCollector
	found, tooMany := false, false
	asked := s.withBroker(func(b Broker) {
		var names []string
		all := b.Groups()
		for _, name := range all {
			if groups.match(name) {
				names = append(names, name)
			}
		}
		found = len(names) > 0 || len(all) == 0 // a broker without groups must not cause an alert
		b.EachGroup(names, func(f *broker.GroupFigures) bool {
			if topics != nil && !topics.match(f.Topic) {
				return true
			}
			if tooMany = len(rows) == maxGroupRows; !tooMany {
				rows = append(rows, *f)
			}
			return !tooMany
		})
		if topics != nil || tooMany { // measurements and the demand are not available per topic
			return
		}
		if isCurrent(b) {
			demands = demandsOf(names, rows)
		}
		measured.oldest = b.OldestLeases()
		active := 0
		b.MeasureGroups(names, func(f *broker.GroupMeasures) bool {
			measured.groups = append(measured.groups, *f)
			if !f.Idle {
				active++
			}
			tooMany = len(rows)+measuredRows*active > maxGroupRows
			return !tooMany
		})
	})
	switch {
	case !asked:
		c := s.condition()
		s.writeCondition(w, r, http.StatusServiceUnavailable, c)
	case !found:
		writeText(w, http.StatusNotFound, "no group has such a name")
	case tooMany:
		writeText(w, http.StatusBadRequest, fmt.Sprintf("that is more than an answer holds (%d rows, and a group that has consumers takes %d more): name fewer groups, or topics by &topic=REGEX", maxGroupRows, measuredRows))
	default:
		registry := prometheus.NewRegistry()
		registry.MustRegister(rows, measured, demands)
		promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	}
}

// patterns is a list of regular expressions, of which one must match a whole name.
type patterns []*regexp.Regexp

func (p patterns) match(name string) bool {
	return slices.ContainsFunc(p, func(re *regexp.Regexp) bool { return re.MatchString(name) })
}

// readPatterns parses the repeatable query parameters group=REGEX and topic=REGEX. A group is required. topics is nil
// if there is no topic parameter.
func readPatterns(query string) (groups, topics patterns, err error) {
	q, err := url.ParseQuery(query)
	if err != nil {
		return nil, nil, err
	}
	for name, texts := range q {
		var to *patterns
		switch name {
		case "group":
			to = &groups
		case "topic":
			to = &topics
		default:
			return nil, nil, fmt.Errorf("%.100q is unknown: group and topic can be given", name)
		}
		for _, text := range texts {
			if len(text) > maxPatternBytes {
				return nil, nil, fmt.Errorf("%s is longer than %d bytes", name, maxPatternBytes)
			}
			re, err := regexp.Compile("^(?:" + text + ")$")
			if err != nil {
				return nil, nil, fmt.Errorf("%s=%s: %w", name, text, err)
			}
			*to = append(*to, re)
		}
	}
	if len(groups) == 0 {
		return nil, nil, fmt.Errorf("which groups? ?group=NAME or ?group=REGEX; .* is all")
	}
	return groups, topics, nil
}
