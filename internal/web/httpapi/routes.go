package httpapi

import (
	"context"
	_ "embed" // for the OpenAPI file
	"errors"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/web/webport"
)

//go:embed openapi.yaml
var openAPI []byte

const (
	openAPIPath = "/openapi.yaml"
	healthPath  = "/healthz"
	readyPath   = "/readyz"
)

// route is one operation of the OpenAPI file that needs a login.
type route struct {
	method, pattern string
	parameters      []string // the query parameters that it accepts
	// handle writes the response, unless it returns an error.
	handle func(*exchange) error
}

const (
	messagePath = "/v1/topics/{topic}/messages/{id}"
	// jobPath also names the default of the parameter group for the result and the output.
	jobPath = "/v1/topics/{topic}/groups/{group_name}/messages/{id}"
)

var routes = slices.Concat([]route{
	{http.MethodPost, "/v1/topics/{topic}/messages", sendParameters, (*exchange).send},
	{http.MethodPost, "/v1/topics/{topic}/batches", []string{"create"}, (*exchange).sendBatch},
	{http.MethodPost, "/v1/topics/{topic}/keys/{unique_key}/signals/{signal}", []string{"group", "key"}, (*exchange).signal},
}, routesBelow(messagePath), routesBelow(jobPath))

func routesBelow(path string) []route {
	return []route{
		{http.MethodGet, path, nil, (*exchange).show},
		{http.MethodGet, path + "/result", []string{"group", "wait"}, (*exchange).result},
		{http.MethodGet, path + "/output", []string{"group"}, (*exchange).followOutput},
		{http.MethodPost, path + "/cancel", []string{"group"}, (*exchange).cancel},
		{http.MethodPost, path + "/signals/{signal}", []string{"group", "key"}, (*exchange).signal},
		{http.MethodGet, path + "/steps", []string{"group"}, (*exchange).listSteps},
	}
}

var (
	errNoRoute = newError(http.StatusNotFound, "route_not_found", "there is no such route; "+openAPIPath+" lists the routes")
	errExcess  = newError(http.StatusTooManyRequests, "too_many_connections", "the API has reached its limit of connections")
	errHost    = newError(http.StatusForbidden, "wrong_host", webport.WrongHost)
	errOrigin  = newError(http.StatusForbidden, "cross_origin", "the request comes from a web page of another origin")
)

func (s *Server) addRoutes() {
	for _, rt := range routes {
		s.mux.HandleFunc(rt.pattern, func(w http.ResponseWriter, r *http.Request) {
			x := s.newExchange(w, r)
			if err := x.run(&rt); err != nil {
				x.fail(err)
			}
		})
	}
	s.mux.HandleFunc(openAPIPath, func(w http.ResponseWriter, r *http.Request) {
		x := s.newExchange(w, r)
		if err := x.requireMethod(http.MethodGet); err != nil {
			x.fail(err)
			return
		}
		x.write(http.StatusOK, "application/yaml", openAPI)
	})
	s.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { s.newExchange(w, r).fail(errNoRoute) })
}

// serve makes the checks that all paths share.
func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	var err error
	switch p := r.URL.EscapedPath(); {
	case webport.IsExcess(connectionOf(r).Conn):
		w.Header().Set("Connection", "close")
		err = errExcess
	case p == healthPath || p == readyPath: // load balancers send any Host header, and the answer is no secret
		if err = s.newExchange(w, r).checkHealth(); err == nil {
			return
		}
	case !webport.AllowsHost(s.opts.Listener.Addr(), r.Host, s.opts.Hosts):
		err = errHost
	case !strings.HasPrefix(p, "/") || path.Clean(p) != p: // the mux would redirect, or answer with plain text
		err = errNoRoute
	default:
		s.mux.ServeHTTP(w, r)
		return
	}
	s.newExchange(w, r).fail(err)
}

// checkHealth answers a health check. The node is ready if it can pass requests to a leader.
func (x *exchange) checkHealth() error {
	if err := x.requireMethod(http.MethodGet, http.MethodOptions); err != nil { // OPTIONS is the default of HAProxy
		return err
	}
	switch {
	case x.r.URL.Path == healthPath:
	case x.server.stopping.Err() != nil:
		return errStopping
	case !x.server.opts.HasLeader():
		return errUnavailable
	}
	x.write(http.StatusOK, "text/plain; charset=utf-8", []byte("ok\n"))
	return nil
}

// run checks a request for a route, logs in, and calls the route's handler.
func (x *exchange) run(rt *route) (err error) {
	s := x.server
	if err := x.requireMethod(rt.method); err != nil {
		return err
	}
	// CrossOriginProtection allows every GET, but a foreign page must not occupy the port with waits either.
	if s.origins.Check(&http.Request{Method: http.MethodPost, Header: x.r.Header, Host: x.r.Host, URL: x.r.URL}) != nil {
		return errOrigin
	}
	if s.stopping.Err() != nil {
		return errStopping
	}
	if rt.method == http.MethodPost && s.opts.Awake != nil {
		if x.awake, err = s.opts.Awake(); err != nil {
			return errThawing
		}
	}
	if s.outage.continues(s.opts.HasLeader) {
		return errUnavailable
	}
	if x.login, err = s.logins.acquire(x.r); err != nil {
		return err
	}
	defer s.logins.release(x.login)
	if err := x.parseURL(rt.parameters); err != nil {
		return err
	}
	if err = rt.handle(x); isLoginRefusal(err) {
		s.logins.end(x.login, errLogin)
	}
	return err
}

func (x *exchange) requireMethod(method string, others ...string) error {
	allowed := []string{method}
	if method == http.MethodGet {
		allowed = append(allowed, http.MethodHead)
	}
	allowed = append(allowed, others...)
	isAllowed := slices.Contains(allowed, x.r.Method)
	if !isAllowed || x.r.Method == http.MethodOptions {
		x.w.Header().Set("Allow", strings.Join(allowed, ", "))
	}
	if isAllowed {
		return nil
	}
	return newError(http.StatusMethodNotAllowed, "method_not_allowed", "this route needs the method "+method)
}

// brokerContext returns the context for one step of the request that needs the broker. It outlives the request's
// context, which also ends when a caller that still wants the response closes only its sending side.
func (x *exchange) brokerContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.r.Context()), brokerTime)
	if x.awake == nil {
		return ctx, cancel
	}
	stop := context.AfterFunc(x.awake, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// outage tells an election, through which requests wait, from a cluster that stays without a leader. Once a request
// has waited for brokerTime without a leader, the following ones fail at once, so that callers can turn to another node.
type outage struct {
	seenAt atomic.Pointer[time.Time] // nil if there is no outage
}

// note records that a request has failed with err.
func (o *outage) note(err error, hasLeader func() bool) {
	if errors.Is(err, context.DeadlineExceeded) && !hasLeader() {
		o.seenAt.Store(new(time.Now()))
	}
}

// continues reports whether a recent request has met an outage, and there is still no leader.
func (o *outage) continues(hasLeader func() bool) bool {
	seenAt := o.seenAt.Load()
	if seenAt == nil {
		return false
	}
	if hasLeader() || time.Since(*seenAt) > brokerTime {
		o.seenAt.Store(nil)
		return false
	}
	o.seenAt.Store(new(time.Now()))
	return true
}
