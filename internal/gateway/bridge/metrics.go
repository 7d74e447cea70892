package bridge

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Metrics are the metrics of a gateway.
type Metrics struct {
	registry           *prometheus.Registry
	requests           *prometheus.CounterVec
	durations          *prometheus.HistogramVec
	RefusedConnections *prometheus.CounterVec
	refusedReceives    *prometheus.CounterVec

	Sent, Delivered, Acked, LostReplies, endedSessions, transactionChecks prometheus.Counter
}

func newMetrics(b *Bridge) *Metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), &b.refusals)
	registry.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	f := promauto.With(prometheus.WrapRegistererWithPrefix("leasemq_gateway_", registry))
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	f.NewCounterFunc(prometheus.CounterOpts{
		Name: "logins_limited_total", Help: "Calls that were refused because their address had tried too many wrong keys.",
	}, func() float64 { return float64(b.guesses.Refusals()) })
	return &Metrics{
		registry: registry,
		requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "requests_total", Help: "Calls of clients, by method and RocketMQ status code.",
		}, []string{"method", "code"}),
		durations: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "request_duration_seconds", Help: "Duration of calls, including long polling.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 4, 10),
		}, []string{"method"}),
		RefusedConnections: f.NewCounterVec(prometheus.CounterOpts{
			Name: "refused_connections_total", Help: "Connections that were refused, by reason.",
		}, []string{"reason"}),
		refusedReceives: f.NewCounterVec(prometheus.CounterOpts{
			Name: "refused_receives_total", Help: "Refused requests for messages, by group and RocketMQ status code.",
		}, []string{"group", "code"}),
		LostReplies:       counter("lost_replies_total", "Replies with messages that a push consumer asked for again."),
		Sent:              counter("sent_messages_total", "Messages that the broker confirmed, including duplicates."),
		Delivered:         counter("delivered_messages_total", "Messages that were delivered to consumers."),
		Acked:             counter("acked_messages_total", "Acks that the broker accepted."),
		endedSessions:     counter("ended_sessions_total", "Sessions that were ended because their client was gone."),
		transactionChecks: counter("transaction_checks_total", "Questions to producers about open transactions."),
	}
}

// CountSessions sets the source of the metric of sessions. It must be called once.
func (m *Metrics) CountSessions(count func() int) {
	o := prometheus.GaugeOpts{Name: "leasemq_gateway_sessions", Help: "Sessions that this gateway keeps alive."}
	m.registry.MustRegister(prometheus.NewGaugeFunc(o, func() float64 { return float64(count()) }))
}

// Observe records a call that was answered with a status code of its protocol.
func (m *Metrics) Observe(method string, code int, began time.Time) {
	m.requests.WithLabelValues(method, strconv.Itoa(code)).Inc()
	m.durations.WithLabelValues(method).Observe(time.Since(began).Seconds())
}

// Handler serves /metrics for Prometheus, and /healthz, which fails once Shutdown has begun.
func (b *Bridge) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(b.Metrics.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if b.Serving.Err() != nil {
			http.Error(w, "shutting down", http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	return mux
}

// ReportDisappeared logs and counts a session that the gateway has ended because its client was gone.
func (b *Bridge) ReportDisappeared(group, consumer string, released int) {
	b.Metrics.endedSessions.Inc()
	b.Log.Warn("ended the session of a consumer that has disappeared",
		"group", group, "consumer", consumer, "released", released)
}
