package bridge

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// refusalMemory is for how long a refusal must not occur before it is logged again.
	refusalMemory = 10 * time.Minute
	// refusedFor is how long a consumer counts as refused. Some refusals recur only with a heartbeat, every 30 s.
	refusedFor = time.Minute
	// maxRefusals limits the remembered refusals and the groups in the metric, because clients choose the names.
	maxRefusals = 1024
)

// refusalLog remembers why consumers are being refused. A push consumer repeats a refused receive every second, and
// does not tell its application, so only the gateway can report the problem.
type refusalLog struct {
	mu        sync.Mutex
	lastAt    map[refusalKey]time.Time
	labeled   map[string]bool // the groups that have a label in the metric
	consumers map[refusedConsumer]time.Time
}

type refusedConsumer struct {
	Subscription
	code Code
	id   string
}

type refusalKey struct {
	Subscription
	code Code
	text string
}

// ReportRefusal counts the error of a consumer's request if it is a refusal, and logs each reason once. u is nil if the
// client was not authenticated.
func (b *Bridge) ReportRefusal(u *Upstream, consumer, group, topic string, err error) {
	if err == nil {
		return
	}
	code := CodeOf(err)
	if !code.IsRefusal() {
		return
	}
	clip := func(name string) string { // a label must be valid UTF-8
		return strings.ToValidUTF8(fmt.Sprintf("%.*s", protocol.MaxWireNameBytes, name), "?")
	}
	sub := Subscription{clip(group), clip(topic)}
	key, id := refusalKey{sub, code, err.Error()}, consumer
	if u == nil { // unknown clients must not fill the table
		key.Subscription, id = Subscription{}, ""
	}
	if code == Throttled { // the text has numbers that change
		key.text = ""
	}
	b.refusals.noteConsumer(refusedConsumer{key.Subscription, code, id})
	label, first := b.refusals.add(key)
	b.Metrics.refusedReceives.WithLabelValues(label, strconv.Itoa(int(code))).Inc()
	if first {
		b.Log.Warn("refused a consumer", "group", sub.Group, "topic", sub.Topic, "consumer", consumer,
			"code", int(code), "reason", err.Error())
	}
}

// add returns the group's label in the metric, and whether the refusal is new.
func (l *refusalLog) add(key refusalKey) (label string, first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lastAt == nil {
		l.lastAt, l.labeled = map[refusalKey]time.Time{}, map[string]bool{}
	}
	if l.labeled[key.Group] || len(l.labeled) < maxRefusals {
		l.labeled[key.Group], label = true, key.Group
	}
	if at, known := l.lastAt[key]; !known || time.Since(at) > refusalMemory {
		maps.DeleteFunc(l.lastAt, func(_ refusalKey, at time.Time) bool { return time.Since(at) > refusalMemory })
		if len(l.lastAt) == maxRefusals {
			return label, false
		}
		first = true
	}
	l.lastAt[key] = time.Now()
	return label, first
}

func (l *refusalLog) noteConsumer(c refusedConsumer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.consumers == nil {
		l.consumers = map[refusedConsumer]time.Time{}
	}
	if _, known := l.consumers[c]; known || len(l.consumers) < maxRefusals {
		l.consumers[c] = time.Now()
	}
}

var refusedConsumers = prometheus.NewDesc("leasemq_gateway_refused_consumers",
	"Consumers that were refused in the last minute, by group, topic and RocketMQ status code.",
	[]string{"group", "topic", "code"}, nil)

// Describe implements prometheus.Collector.
func (l *refusalLog) Describe(out chan<- *prometheus.Desc) { out <- refusedConsumers }

// Collect implements prometheus.Collector. It also forgets the consumers that are no longer refused.
func (l *refusalLog) Collect(out chan<- prometheus.Metric) {
	counts := map[[3]string]float64{}
	l.mu.Lock()
	maps.DeleteFunc(l.consumers, func(_ refusedConsumer, at time.Time) bool { return time.Since(at) > refusedFor })
	for c := range l.consumers {
		counts[[...]string{c.Group, c.Topic, strconv.Itoa(int(c.code))}]++
	}
	l.mu.Unlock()
	for labels, count := range counts {
		out <- prometheus.MustNewConstMetric(refusedConsumers, prometheus.GaugeValue, count, labels[:]...)
	}
}
