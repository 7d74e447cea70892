// Package httpserver tells monitoring systems how a broker is: whether it is well, and its metrics in the format of
// Prometheus. It is off the data path. Its port answers before the broker has recovered, and until it has stopped.
package httpserver

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/protocol"
)

// Broker is what the server asks. A *broker.Engine is one.
//
// A node of a cluster also has the method Unready() string. While that returns a reason, the node counts as recovering.
type Broker interface {
	// Err is why the broker has failed; nil: it has not.
	Err() error
	Draining() bool
	// Withholds tells for how long no messages are given out, so that the broker can be stopped; 0: they are.
	Withholds() time.Duration
	// SendsRefused says why no messages are taken; empty: they are.
	SendsRefused() string
	// Stats are the figures that `leasemq stats` shows.
	Stats() []protocol.Stat
	Distributions() []broker.Distribution
	AllGroups() broker.GroupFigures
	Groups() []string
	EachGroup(groups []string, visit func(*broker.GroupFigures) bool)
	MeasureGroups(groups []string, visit func(*broker.GroupMeasures) bool)
	// OldestLeases tells for how long the oldest lease of each group has lasted.
	OldestLeases() map[string]time.Duration
}

// Options say where the server listens.
type Options struct {
	// Listener is where requests come in. The server closes it.
	Listener net.Listener
	// TLS has the server speak HTTPS; nil: HTTP.
	TLS     *tls.Config
	Version string // of the broker
	// Console answers what the server does not know itself; nil: nothing does.
	Console http.Handler
	// MetricsToken is what who asks for metrics has to name, as in "Authorization: Bearer TOKEN"; empty: nothing, and
	// other machines get none.
	MetricsToken string
	// Anywhere tells other machines all that this one is told, but for the console.
	Anywhere bool
	// Hosts is a comma-separated list of the names that a server on the loopback accepts in the Host header, in
	// addition to localhost. A reverse proxy that passes the header on needs them. Ports are ignored.
	Hosts  string
	Logger *slog.Logger
}

const (
	readTime  = 10 * time.Second // for the head of a request
	writeTime = time.Minute      // for an answer, its making included
	idleTime  = 2 * time.Minute

	maxHeaderBytes = 16 << 10
)

// Server is a running server.
type Server struct {
	http     http.Server
	access   access
	registry *prometheus.Registry

	// mu is held for reading while the broker is asked.
	mu     sync.RWMutex
	broker Broker // nil: it recovers, or has stopped
	over   bool   // it has stopped
}

// Start answers requests until Close is called. Until Attach is called the broker recovers.
func Start(o Options) *Server {
	s := &Server{registry: prometheus.NewRegistry()}
	s.registry.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), brokerCollector{s, o.Version},
	)
	s.access.anywhere = o.Anywhere
	s.SetMetricsToken(o.MetricsToken)
	hosts := strings.FieldsFunc(o.Hosts, func(r rune) bool { return r == ',' || r == ' ' })
	connections := &limited{Listener: o.Listener, log: o.Logger}
	s.http = http.Server{
		Handler: checkHost(o.Listener.Addr(), s.routes(o.Console), hosts...), ConnState: connections.track,
		ReadHeaderTimeout: readTime, ReadTimeout: readTime, WriteTimeout: writeTime,
		IdleTimeout: idleTime, MaxHeaderBytes: maxHeaderBytes, ErrorLog: log.New(serverLog{o.Logger}, "", 0),
	}
	var l net.Listener = connections
	if o.TLS != nil {
		l = overTLS(l, o.TLS)
	}
	go func() {
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			o.Logger.Error("the HTTP port answers no more", "error", err)
		}
	}()
	return s
}

// SetMetricsToken replaces Options.MetricsToken, from the next request on.
func (s *Server) SetMetricsToken(token string) { s.access.token.Store(&token) }

// Attach has the server ask a broker that has recovered. After Attach(nil), nothing asks the earlier broker, and the
// server says again that it is recovering.
func (s *Server) Attach(b Broker) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.broker = b
}

// Detach is called before the broker is closed. When it returns nothing asks the broker any more, and the server says
// that it is stopping.
func (s *Server) Detach() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.broker, s.over = nil, true
}

// Close ends the server and its connections at once.
func (s *Server) Close() error { return s.http.Close() }

// ask calls do with the broker, if there is one that can be asked.
func (s *Server) ask(do func(Broker)) (asked bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.broker == nil || s.broker.Err() != nil {
		return false
	}
	do(s.broker)
	return true
}

func (s *Server) routes(console http.Handler) http.Handler {
	mux := http.NewServeMux()
	list := func(w http.ResponseWriter, _ *http.Request) {
		sayText(w, http.StatusOK, "leasemq\n\n"+
			"/metrics                      metrics of the broker, sums of all groups and topics\n"+
			"/metrics/groups?group=REGEX   metrics of single groups\n"+
			"/healthz                      200 unless the broker has failed\n"+
			"/readyz                       200 if it takes all requests")
	}
	if console != nil {
		mux.Handle("/", console)
	} else {
		mux.HandleFunc("GET /{$}", list)
	}
	mux.HandleFunc("GET /healthz", s.health)
	mux.HandleFunc("GET /readyz", s.ready)
	mux.Handle("GET /metrics", s.access.metrics(s.metrics()))
	mux.Handle("GET /metrics/groups", s.access.metrics(http.HandlerFunc(s.groupMetrics)))
	return mux
}

func sayText(w http.ResponseWriter, code int, text string) {
	h := w.Header()
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	fmt.Fprintln(w, text)
}
