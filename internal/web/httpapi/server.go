// Package httpapi is the HTTP API with which programs send jobs, read their state, output and results, and cancel them.
// openapi.yaml describes the routes. The package uses package client like any other program, so the broker has
// almost no special code for it.
//
// # Invariants
//
//   - The API has no rights of its own. A request uses the connection of its user, so the broker decides what is
//     allowed (logins.go). Other machines always need a user.
//   - An error of a send says "stored": "no" only if the message is certainly not stored. Once a message is stored, the
//     response is never an error that invites another send (result.go).
//   - The login is checked before the body is read. Request bodies and large responses each have a budget of memory.
//   - A complete request is carried out even if its caller closes the connection. Only its wait ends.
//     The exception is a change that a freeze of this node has delayed.
//   - No request from another origin is served, and no text from a user becomes a header or a line of an event stream.
package httpapi

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
)

const (
	headerTime = 10 * time.Second // for reading the header of a request
	bodyTime   = time.Minute      // for reading a whole request
	idleTime   = 2 * time.Minute  // between two requests on a connection
	// brokerTime limits each step that needs the broker, including the wait for a leader or for the end of throttling.
	brokerTime = 10 * time.Second
	// finishTime is how long running requests may continue during a shutdown. They then have as long again to report
	// their outcome.
	finishTime = time.Second

	maxHeaderBytes = 32 << 10
	// budgetBytes is the memory for all request bodies, and the memory for all large responses that are being written.
	budgetBytes = 256 << 20
)

// Options configure a Server. Only TLS, Hosts, Proxies and Awake may be empty.
type Options struct {
	// Listener accepts the connections. The server closes it.
	Listener net.Listener
	// TLS enables HTTPS if it is not nil.
	TLS *tls.Config
	// Hosts are the names that local callers may use in the Host header, in addition to localhost.
	Hosts []string
	// Proxies may report the addresses of their clients.
	Proxies webport.Proxies
	// MaxConnections is the number of connections beyond which requests get the status 429; see ConnectionLimit.
	MaxConnections int
	// Connect opens a connection to the broker, or to the cluster's leader, on behalf of the caller at an address. The
	// broker must require a user if that address belongs to another machine.
	Connect func(ctx context.Context, caller string) (net.Conn, error)
	// HasLeader returns false while the broker is starting or cannot flush its log, or its cluster has no leader. It must
	// not block.
	HasLeader func() bool
	// WhyStopped explains why the site refuses all changes, or returns "" if it does not. It may be nil.
	WhyStopped func() string
	// Awake is called for each request that changes something. It returns an error if the request may have waited through
	// a freeze of this node, and otherwise a context that ends after the next freeze. It must not block.
	Awake func() (context.Context, error)
	// DefaultGroup returns the only group that reads a topic, if a user may wait in it, and otherwise "".
	DefaultGroup func(topic, user string) string
	// MayLook reports whether a user may read the messages of a topic. It spares the broker lookups that it would refuse.
	MayLook func(topic, user string) bool
	// Compression applies to the bodies that callers send.
	Compression client.Compression
	// LoginLimit limits the guessing of passwords.
	LoginLimit *loginlimit.Limit
	Logger     *slog.Logger
}

// Server is a running API. Create one with Start.
type Server struct {
	opts    Options
	http    http.Server
	mux     http.ServeMux
	origins http.CrossOriginProtection
	logins  *logins
	outage  outage

	responses responseBudget
	bodies    *semaphore.Weighted // bytes
	parsers   *semaphore.Weighted // batches that are being parsed
	lookups   *semaphore.Weighted // messages that are being read

	stopping context.Context // ends when the shutdown begins
	stop     context.CancelFunc
	shutdown sync.Once
}

// Start serves requests in the background until Shutdown is called.
func Start(o Options) *Server {
	s := &Server{
		opts: o, logins: newLogins(&o),
		bodies: semaphore.NewWeighted(budgetBytes), responses: responseBudget{freeBytes: budgetBytes},
		parsers: semaphore.NewWeighted(maxParsers), lookups: semaphore.NewWeighted(maxLookups),
	}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.addRoutes()
	limits := webport.Limits{Total: o.MaxConnections, Excess: excessConnections, MinIdle: minIdleTime}
	connections := webport.Limit(stallListener{o.Listener, s.stopping}, limits, o.Logger)
	s.http = http.Server{
		Handler: o.Proxies.Resolve(http.HandlerFunc(s.serve)), ErrorLog: webport.ErrorLog(o.Logger),
		ConnContext: withConnection, ConnState: connections.Track,
		ReadHeaderTimeout: headerTime, ReadTimeout: bodyTime, IdleTimeout: idleTime, MaxHeaderBytes: maxHeaderBytes,
	}
	var l net.Listener = connections
	if o.TLS != nil {
		l = webport.OverTLS(l, o.TLS)
	}
	go func() {
		if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			o.Logger.Error("the HTTP API has stopped accepting connections", "error", err)
		}
	}()
	return s
}

// Shutdown ends the server within about two seconds. Waiting requests get the status 202, streams are closed, and
// running sends may finish. The broker should keep running until Shutdown returns. Shutdown may be called repeatedly.
func (s *Server) Shutdown() {
	s.shutdown.Do(func() {
		s.stop()
		late := time.AfterFunc(finishTime, s.logins.close)
		defer late.Stop()
		ctx, cancel := context.WithTimeout(context.Background(), 2*finishTime)
		defer cancel()
		if s.http.Shutdown(ctx) != nil {
			_ = s.http.Close() // it can only report that the listener is already closed
		}
		s.logins.close()
	})
}

// untilShutdown returns a context for a request that waits. It also ends when the shutdown begins.
func (s *Server) untilShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.stopping, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
