package outboxrelay

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const monitorInterval = 5 * time.Second

type metrics struct {
	registry *prometheus.Registry
	sent     prometheus.Counter
	invalid  prometheus.Gauge
	oldest   *prometheus.GaugeVec
}

func newMetrics(isActive func() bool) *metrics {
	m := &metrics{registry: prometheus.NewRegistry()}
	with := promauto.With(m.registry)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasemq_outbox_relay_active", Help: "1 if this relay holds the claim and can do its work, otherwise 0.",
	}, func() float64 {
		if isActive() {
			return 1
		}
		return 0
	})
	m.sent = with.NewCounter(prometheus.CounterOpts{
		Name: "leasemq_outbox_rows_sent_total", Help: "Rows that this relay has sent and deleted.",
	})
	m.invalid = with.NewGauge(prometheus.GaugeOpts{Name: "leasemq_outbox_rows_invalid", Help: "Rows that have an error."})
	m.oldest = with.NewGaugeVec(prometheus.GaugeOpts{
		Name: "leasemq_outbox_oldest_row_seconds", Help: "Time since the insert of the topic's first unsent row.",
	}, []string{"topic"})
	return m
}

// Handler serves /metrics and /healthz. Neither queries the database, and an outage does not make /healthz fail.
func (r *Relay) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(r.metrics.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	return mux
}

// measure keeps the metrics of the table current until ctx ends. It also runs while the relay stands by. It
// returns an error only for Options.EndsWhenRefused.
func (r *Relay) measure(ctx context.Context) error {
	failures := failureLog{log: r.log, message: "cannot measure the outbox"}
	hidden := failureLog{log: r.log, message: "cannot see all rows of the outbox"}
	admittedAt := time.Now()
	var shown map[string]float64
	for pause := time.Duration(0); sleep(ctx, pause); pause = min(monitorInterval, r.options.Takeover/3) {
		ages, err := r.table.topics(ctx)
		if failureOf(err) != misconfigured {
			admittedAt = time.Now()
		} else if r.options.EndsWhenRefused && time.Since(admittedAt) > 2*r.options.Takeover {
			return fmt.Errorf("cannot use the database: %w", err)
		}
		var invalid int64
		if err == nil {
			invalid, err = r.table.countInvalid(ctx)
		}
		if err == nil {
			if err = r.table.checkRowSecurity(ctx); err == nil || errors.Is(err, errHiddenRows) {
				r.health.hidden.Store(hidden.note(err))
				err = nil
			}
		}
		if ctx.Err() != nil || failures.note(err) {
			continue
		}
		r.metrics.invalid.Set(float64(invalid))
		for topic := range shown {
			if _, waiting := ages[topic]; !waiting {
				r.metrics.oldest.DeleteLabelValues(topic)
			}
		}
		for topic, age := range ages {
			if protocol.CheckName("topic", topic) == nil {
				r.metrics.oldest.WithLabelValues(topic).Set(age)
			}
		}
		shown = ages
	}
	return nil
}

// watchTopicRules warns once of each topic that has got rows and frees unique keys early, until ctx ends.
func (r *Relay) watchTopicRules(ctx context.Context, c *client.Client) {
	for sleep(ctx, min(monitorInterval, r.options.Takeover/3)) {
		unchecked := map[string]bool{}
		for topic, checked := range r.sentTo.Range {
			if !checked.(bool) {
				unchecked[topic.(string)] = true
			}
		}
		if len(unchecked) == 0 {
			continue
		}
		topics, err := c.ListTopics(ctx)
		rules, rulesErr := plumbing.TopicRules(ctx, c)
		if err = errors.Join(err, rulesErr); err != nil && !errors.Is(err, client.ErrNotAllowed) {
			continue
		}
		for _, topic := range topics {
			if unchecked[topic.Name] && rules[topic.ID].UniqueUntil != protocol.UniqueUntilWindow {
				r.log.Warn("a topic frees unique keys early, so a row with its own unique key can become a second job "+
					"if it is sent again; set --unique-until window", "topic", topic.Name)
			}
		}
		for topic := range unchecked {
			r.sentTo.Store(topic, true)
		}
	}
}
