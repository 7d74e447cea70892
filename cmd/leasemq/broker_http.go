package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/internal/web/httpapi"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// checkHTTP returns an error if --http is malformed, or if other machines can reach it without --http-tls or
// --http-anywhere.
func checkHTTP(ctx context.Context, f *brokerFlags) error {
	if f.http == "" {
		return nil
	}
	port, ok := portOf(f.http)
	if !ok {
		return errors.New("an address like 127.0.0.1:7652 is needed")
	}
	if f.httpAnywhere || f.httpTLS {
		return nil
	}
	if err := httpserver.CheckAddr(ctx, f.http); err != nil {
		return fmt.Errorf("%w. Without TLS others could read the traffic, so use a loopback address such as %s. "+
			"For other machines use --http-tls; --http-anywhere allows plain HTTP, without the console",
			err, net.JoinHostPort(defaultHost, port))
	}
	return nil
}

// portOf returns the port in HOST:PORT, and whether addr has that form.
func portOf(addr string) (port string, ok bool) {
	_, port, err := net.SplitHostPort(addr)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	return port, err == nil && port != ""
}

// proxiedHosts returns the names of --http-host. A value from the configuration file may be empty or contain commas.
func (f *brokerFlags) proxiedHosts() []string {
	return strings.FieldsFunc(strings.Join(f.httpHosts, ","), func(r rune) bool { return r == ',' || r == ' ' })
}

// checkHTTPHosts returns what is wrong with --http-host.
func checkHTTPHosts(f *brokerFlags) error {
	hosts := f.proxiedHosts()
	if len(hosts) > 0 && f.http == "" && f.console == "" && f.api == "" {
		return errors.New("--http-host needs --http HOST:PORT or --api HOST:PORT")
	}
	for _, host := range hosts {
		if u, err := url.Parse("//" + host); err != nil || u.Host != host || u.Hostname() == "" || strings.Contains(host, "*") {
			return fmt.Errorf("%q is not a host name like mq.example.com: leave out schemes, paths and wildcards", host)
		}
	}
	return nil
}

// proxyList returns --trusted-proxy as one list.
func (f *brokerFlags) proxyList() string { return strings.Join(f.trustedProxies, ",") }

// checkProxies returns what is wrong with --trusted-proxy.
func (f *brokerFlags) checkProxies() error {
	proxies, err := webport.ParseProxies(f.proxyList())
	if len(proxies) > 0 && f.http == "" && f.console == "" && f.api == "" {
		return errors.New("--trusted-proxy needs --http HOST:PORT or --api HOST:PORT")
	}
	return err
}

// startHTTP starts the HTTP server at --http. It returns nil if that setting is empty.
func startHTTP(
	ctx context.Context, f *brokerFlags, certificates *certificate.Store, page http.Handler, logins *loginlimit.Limit,
	logger *slog.Logger,
) (*httpserver.Server, error) {
	if f.http == "" {
		return nil, nil
	}
	token, err := f.readMetricsToken(logger)
	if err != nil {
		return nil, err
	}
	listener, err := listenWhenFree(ctx, f.http)
	if err != nil {
		return nil, fmt.Errorf("--http: %w", err)
	}
	o := httpserver.Options{
		Listener: listener, Version: version(), Logger: logger, MetricsToken: token, Anywhere: f.httpAnywhere, LoginLimit: logins,
	}
	o.Hosts, o.TrustedProxies = strings.Join(f.proxiedHosts(), ","), f.proxyList()
	at := "http://" + listener.Addr().String()
	if f.httpTLS {
		at, o.TLS = "https://"+listener.Addr().String(), certificates.WebConfig()
	}
	if f.httpAnywhere && !f.httpTLS { // no console, since passwords would travel in plain text
		logger.Info("metrics at " + at + "/metrics")
	} else {
		logger.Info("console at " + at + ", metrics at " + at + "/metrics")
		o.Console = page
	}
	return httpserver.Start(o), nil
}

// readMetricsToken returns the token in --metrics-token-file, or "" if that setting is empty.
func (f *brokerFlags) readMetricsToken(logger *slog.Logger) (string, error) {
	if f.metricsToken == "" {
		return "", nil
	}
	token, _, err := secretfile.Read(f.metricsToken)
	if err != nil {
		return "", fmt.Errorf("--metrics-token-file: %w", err)
	}
	if readableByAll(f.metricsToken) {
		logger.Warn("every user of the machine can read the file with the token for metrics: chmod 0600, or 0640 for a group", "file", f.metricsToken)
	}
	if secretfile.IsShort(token) {
		logger.Warn("the metrics token is short enough to be guessed: replace it with a random one", "file", f.metricsToken,
			"min_length", secretfile.MinLength)
	}
	return token, nil
}

func readableByAll(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().Perm()&0o007 != 0
}

// ownClient connects the console and the HTTP API to the broker in this process, without using any of its ports.
type ownClient struct {
	connect atomic.Pointer[connectFunc]  // nil until the broker listens
	node    atomic.Pointer[cluster.Node] // nil on a single broker

	mu     sync.RWMutex   // read-locked during each call to engine
	engine *broker.Engine // nil while none is open
}

// attach sets the engine that ask uses. It must be called with nil before that engine is closed.
func (c *ownClient) attach(engine *broker.Engine) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.engine = engine
}

// ask returns the answer to a question about the engine, or false if none is open.
func (c *ownClient) ask(question func(*broker.Engine) bool) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.engine != nil && question(c.engine)
}

// awake is cluster.Node.Awake. While a single broker is frozen, nothing else can happen that a late request would undo.
func (c *ownClient) awake() (context.Context, error) {
	if node := c.node.Load(); node != nil {
		return node.Awake()
	}
	return context.Background(), nil
}

// guardActions keeps the console's actions from taking effect after a freeze.
func (c *ownClient) guardActions(page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			page.ServeHTTP(w, r)
			return
		}
		awake, err := c.awake()
		if err != nil {
			w.Header().Set("Content-Type", "application/json; charset=utf-8")
			w.WriteHeader(http.StatusServiceUnavailable)
			_ = json.NewEncoder(w).Encode(map[string]string{"error": err.Error()}) // an error means that the client is gone
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(awake, cancel)()
		page.ServeHTTP(w, r.WithContext(ctx))
	})
}

// connectFunc connects on behalf of the HTTP client at an address, or of the console itself if that is empty.
type connectFunc func(ctx context.Context, browser string) (net.Conn, error)

func (c *ownClient) connectBy(f connectFunc) { c.connect.Store(&f) }

func (c *ownClient) dial(ctx context.Context, a console.Asker, login client.Login) (*client.Client, error) {
	return client.Dial(ctx, "this process", client.Options{
		ClientInfo: a.Who, Login: login, Logger: slog.New(slog.DiscardHandler),
		Dialer: func(ctx context.Context, _ string) (net.Conn, error) { return c.open(ctx, a.Addr) },
	})
}

// open is the connectFunc that is currently set.
func (c *ownClient) open(ctx context.Context, browser string) (net.Conn, error) {
	connect := c.connect.Load()
	if connect == nil {
		return nil, errors.New("the broker is starting")
	}
	return (*connect)(ctx, browser)
}

// watchedEngine is an engine that first stops reloads and detaches the HTTP ports when it is closed, so that nothing
// uses the closed engine.
type watchedEngine struct {
	*broker.Engine
	http          *httpserver.Server // nil without --http
	own           *ownClient
	stopReloading func()
}

func (e watchedEngine) Close() error {
	e.stopReloading()
	e.own.attach(nil)
	if e.http != nil {
		e.http.Detach()
	}
	return e.Engine.Close()
}

// apiUsesClientCA reports whether callers of the API need a certificate whenever --tls-client-ca is set.
func (f *brokerFlags) apiUsesClientCA() bool { return f.apiTLS && f.apiClientCert.value != "none" }

// checkAPI calls refuse if a setting of the API is invalid, or if other machines could reach the API without TLS.
func (f *brokerFlags) checkAPI(ctx context.Context, refuse func(setting string, why error)) {
	if f.apiClientCert.value == "required" && (!f.apiTLS || f.tls.clientCA == "") {
		refuse("api-client-cert", errors.New("--api-client-cert required needs --api-tls and --tls-client-ca FILE"))
	}
	switch port, ok := portOf(f.api); {
	case f.api == "" && f.apiTLS:
		refuse("api-tls", errors.New("--api-tls needs --api HOST:PORT"))
	case f.api == "":
	case !ok:
		refuse("api", errors.New("an address like 127.0.0.1:7653 is needed"))
	case f.apiTLS && (f.tls.cert == "" || f.tls.key == ""):
		refuse("api-tls", errors.New(
			"--api-tls needs --tls-cert FILE and --tls-key FILE; 'leasemq cert dev' creates test certificates"))
	case !f.apiTLS && !f.listenAnywhere:
		if err := httpserver.CheckAddr(ctx, f.api); err != nil {
			refuse("api", fmt.Errorf("%w. Without TLS others could read passwords, so use a loopback address such as %s. "+
				"For other machines use --api-tls; --listen-anywhere allows plain HTTP",
				err, net.JoinHostPort(defaultHost, port)))
		}
	}
}

// startAPI starts the HTTP API at --api, if that is set. When ctx ends, the API shuts down first, because it needs the
// broker to finish its requests. brokerCtx ends after that. The caller must call stop before it returns.
func startAPI(
	ctx context.Context, f *brokerFlags, certificates *certificate.Store, own *ownClient, logins *loginlimit.Limit,
	logger *slog.Logger,
) (brokerCtx context.Context, stop func(), err error) {
	if f.api == "" {
		return ctx, func() {}, nil
	}
	listener, err := listenWhenFree(ctx, f.api)
	if err != nil {
		return nil, nil, fmt.Errorf("--api: %w", err)
	}
	proxies, _ := webport.ParseProxies(f.proxyList()) // checkProxies has validated them
	o := httpapi.Options{
		Listener: listener, Hosts: f.proxiedHosts(), Connect: own.open, LoginLimit: logins, Logger: logger,
		MaxConnections: httpapi.ConnectionLimit(), Proxies: proxies, Awake: own.awake,
		HasLeader: func() bool {
			node := own.node.Load()
			if own.connect.Load() == nil {
				return false
			} else if node != nil {
				return node.CheckLeader() == nil
			}
			return !own.ask((*broker.Engine).WritesStalled)
		},
		DefaultGroup: func(topic, user string) (group string) {
			own.ask(func(e *broker.Engine) bool {
				group = e.DefaultGroup(topic, user)
				return true
			})
			return group
		},
		MayLook: func(topic, user string) bool {
			return own.ask(func(e *broker.Engine) bool { return e.MayLook(topic, user) })
		},
	}
	scheme := "http://"
	if f.apiTLS {
		scheme, o.TLS = "https://", certificates.WebConfig()
	}
	if f.apiUsesClientCA() {
		o.TLS = certificates.MutualWebConfig()
	}
	api := httpapi.Start(o)
	logger.Info("HTTP API at "+scheme+listener.Addr().String(), "max_connections", o.MaxConnections)
	brokerCtx, stopBroker := context.WithCancelCause(context.WithoutCancel(ctx))
	stop = func() {
		api.Shutdown()
		stopBroker(context.Cause(ctx))
	}
	context.AfterFunc(ctx, stop)
	return brokerCtx, stop, nil
}

// serveProfiles serves /debug/pprof/ at addr until stop is called. Profiles reveal function names but no user data.
// However, any client that reaches them can slow the broker down.
func serveProfiles(addr string, logger *slog.Logger) (stop func(), err error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("profiles at %s: %w", addr, err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	server := &http.Server{
		Handler: mux, ReadHeaderTimeout: 10 * time.Second, ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelWarn),
	}
	go server.Serve(listener)
	logger.Info("profiles at http://" + listener.Addr().String() + "/debug/pprof/")
	return func() { server.Close() }, nil
}
