// Package httpserver is the broker's HTTP port. It lets monitoring systems check the broker's health and scrape its
// Prometheus metrics, and it hosts the console. It is not on the data path. The server outlives the broker's engine, so
// that a probe can tell a broker that is recovering or stopping from one that is dead.
//
// # Invariants
//
//   - The server calls a broker only while it is attached. When Attach or Detach returns, no call to the previous
//     broker is running, so that broker may be closed.
//   - No metric is cached. Each scrape queries the broker.
//   - Other machines get metrics only with the token, or if [Options.Anywhere] is set and there is no token. An address
//     that cannot be parsed counts as another machine.
//   - Connections are limited in total and per remote host. At the total limit, a new connection replaces the one that
//     has been idle longest.
//
// # Locks
//
// Server.mu is read-locked during every call to the broker, so it comes before the journal lock. Code that holds the
// journal lock must not call Attach, Detach or ExplainRecovery.
package httpserver

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
	"github.com/leasemq/leasemq/protocol"
)

// Broker is the source of the server's data. *broker.Engine implements it.
//
// A node of a cluster also has the method Unready() string. While that returns a reason, the node counts as recovering.
// /metrics/tasks is empty unless the broker also has the method MeasureTasks of *broker.Engine.
type Broker interface {
	// Err returns why the broker has failed, or nil.
	Err() error
	Draining() bool
	// Withholds returns how much longer "leasemq broker drain" stops deliveries, or 0.
	Withholds() time.Duration
	// SendsRefused returns why the broker refuses sends, or "" if it accepts them.
	SendsRefused() string
	// Stats returns the metrics that "leasemq stats" shows.
	Stats() []protocol.Stat
	Distributions() []broker.Distribution
	AllGroups() broker.GroupFigures
	Groups() []string
	EachGroup(groups []string, visit func(*broker.GroupFigures) bool)
	MeasureGroups(groups []string, visit func(*broker.GroupMeasures) bool)
	// OldestLeases returns the age of each group's oldest lease.
	OldestLeases() map[string]time.Duration
}

// Options configure a Server.
type Options struct {
	// Listener accepts the connections. The server closes it.
	Listener net.Listener
	// TLS enables HTTPS if it is not nil.
	TLS     *tls.Config
	Version string // the broker's version
	// Console handles all paths that the server does not. It may be nil.
	Console http.Handler
	// MetricsToken is the token that requests for metrics must send, as in "Authorization: Bearer TOKEN". If it is
	// empty, local clients need no token, and other machines are refused unless Anywhere is set.
	MetricsToken string
	// LoginLimit is the limit on wrong tokens that the server shares with the broker's other ports. Only the broker
	// command can set it. If it is nil, the server has its own limit.
	LoginLimit *loginlimit.Limit
	// Anywhere gives other machines the same access to metrics and health as local clients. It does not affect the
	// console.
	Anywhere bool
	// Hosts is a comma-separated list of the names that a server on the loopback accepts in the Host header, in
	// addition to localhost. A reverse proxy that passes the header on needs them. Ports are ignored.
	Hosts string
	// TrustedProxies is a comma-separated list of IP addresses and networks. A request from one of them counts as coming
	// from the address in its header X-Forwarded-For. If the list is invalid, no proxy is trusted.
	TrustedProxies string
	Logger         *slog.Logger
}

const (
	readTime  = 10 * time.Second // for reading a request
	writeTime = time.Minute      // for building and writing a response
	idleTime  = 2 * time.Minute

	maxHeaderBytes = 16 << 10

	mostConnections       = 512
	mostConnectionsOfHost = 64
)

// Server is a running HTTP server. Create one with Start.
type Server struct {
	http     http.Server
	access   access
	registry *prometheus.Registry

	// mu is held for reading during every call to the broker.
	mu       sync.RWMutex
	broker   Broker // nil during recovery and after Detach
	detached bool   // Detach was called

	explain func() string // see ExplainRecovery; may be nil
}

// Start serves requests in the background until Close is called. The server reports that the broker is recovering until
// Attach is called.
func Start(o Options) *Server {
	s := &Server{registry: prometheus.NewRegistry()}
	s.registry.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), brokerCollector{s, o.Version},
	)
	s.access.anywhere = o.Anywhere
	s.access.guesses = cmp.Or(o.LoginLimit, loginlimit.New(cmp.Or(o.Logger, slog.New(slog.DiscardHandler))))
	s.SetMetricsToken(o.MetricsToken)
	hosts := strings.FieldsFunc(o.Hosts, func(r rune) bool { return r == ',' || r == ' ' })
	proxies, _ := webport.ParseProxies(o.TrustedProxies)
	connections := webport.Limit(o.Listener, webport.Limits{Total: mostConnections, PerHost: mostConnectionsOfHost}, o.Logger)
	s.http = http.Server{
		Handler: proxies.Resolve(checkHost(o.Listener.Addr(), s.routes(o.Console), hosts...)), ConnState: connections.Track,
		ReadHeaderTimeout: readTime, ReadTimeout: readTime, WriteTimeout: writeTime,
		IdleTimeout: idleTime, MaxHeaderBytes: maxHeaderBytes, ErrorLog: webport.ErrorLog(o.Logger), ConnContext: withProven,
	}
	var l net.Listener = connections
	if o.TLS != nil {
		l = webport.OverTLS(l, o.TLS)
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

// Attach gives the server a broker that has finished its recovery. After Attach(nil), the server no longer calls the
// previous broker, and reports again that it is recovering.
func (s *Server) Attach(b Broker) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.broker = b
}

// ExplainRecovery sets the function whose result /readyz gives as its reason while no broker is attached. The function
// must not block.
func (s *Server) ExplainRecovery(explain func() string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.explain = explain
}

// Detach must be called before the broker is closed. Once it returns, the server no longer calls the broker, and
// reports that it is stopping.
func (s *Server) Detach() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.broker, s.detached = nil, true
}

// Close ends the server and its connections at once.
func (s *Server) Close() error { return s.http.Close() }

// withBroker calls do with the broker and returns true, unless no broker is attached or it has failed.
func (s *Server) withBroker(do func(Broker)) (asked bool) {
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
		writeText(w, http.StatusOK, "leasemq\n\n"+
			"/metrics                      metrics of the broker, sums of all groups and topics\n"+
			"/metrics/groups?group=REGEX   metrics of single groups\n"+
			"/metrics/tasks?group=REGEX    metrics of their tasks\n"+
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
	mux.Handle("GET /metrics/tasks", s.access.metrics(http.HandlerFunc(s.taskMetrics)))
	mux.Handle("GET /metrics/groups", s.access.metrics(http.HandlerFunc(s.groupMetrics)))
	return mux
}

func writeText(w http.ResponseWriter, code int, text string) {
	h := w.Header()
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	fmt.Fprintln(w, text)
}
