package gateway

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/leasemq/internal/gateway/wire"
)

type metrics struct {
	registry           *prometheus.Registry
	requests           *prometheus.CounterVec
	durations          *prometheus.HistogramVec
	refusedConnections *prometheus.CounterVec
	refusedReceives    *prometheus.CounterVec

	sent, delivered, acked, lostReplies, endedSessions, transactionChecks prometheus.Counter
}

func newMetrics(g *Gateway) *metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector())
	registry.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	f := promauto.With(prometheus.WrapRegistererWithPrefix("leasemq_gateway_", registry))
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "sessions", Help: "Sessions that this gateway keeps alive."},
		func() float64 { return float64(g.consumers.attached()) })
	f.NewCounterFunc(prometheus.CounterOpts{
		Name: "logins_limited_total", Help: "Calls that were refused because their address had tried too many wrong keys.",
	}, func() float64 { return float64(g.guesses.Refusals()) })
	return &metrics{
		registry: registry,
		requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "requests_total", Help: "Calls of clients, by method and RocketMQ status code.",
		}, []string{"method", "code"}),
		durations: f.NewHistogramVec(prometheus.HistogramOpts{
			Name: "request_duration_seconds", Help: "Duration of calls, including long polling.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 4, 10),
		}, []string{"method"}),
		refusedConnections: f.NewCounterVec(prometheus.CounterOpts{
			Name: "refused_connections_total", Help: "Connections that were refused, by reason.",
		}, []string{"reason"}),
		refusedReceives: f.NewCounterVec(prometheus.CounterOpts{
			Name: "refused_receives_total", Help: "Refused requests for messages, by group and RocketMQ status code.",
		}, []string{"group", "code"}),
		lostReplies:       counter("lost_replies_total", "Replies with messages that a push consumer asked for again."),
		sent:              counter("sent_messages_total", "Messages that the broker confirmed, including duplicates."),
		delivered:         counter("delivered_messages_total", "Messages that were delivered to consumers."),
		acked:             counter("acked_messages_total", "Acks that the broker accepted."),
		endedSessions:     counter("ended_sessions_total", "Sessions that were ended because their client was gone."),
		transactionChecks: counter("transaction_checks_total", "Questions to producers about open transactions."),
	}
}

func (m *metrics) observe(method string, status *wire.Status, began time.Time) {
	m.requests.WithLabelValues(method, strconv.Itoa(int(status.GetCode()))).Inc()
	m.durations.WithLabelValues(method).Observe(time.Since(began).Seconds())
}

// Handler serves /metrics for Prometheus, and /healthz, which fails once Shutdown has begun.
func (g *Gateway) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(g.metrics.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if g.serving.Err() != nil {
			http.Error(w, "shutting down", http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	return mux
}
