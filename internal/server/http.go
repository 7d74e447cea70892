package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/hostport"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// checkHTTP returns an error if --http is malformed, or if other machines can reach it without --http-tls or
// --http-anywhere.
func checkHTTP(ctx context.Context, f *Config) error {
	if f.HTTP == "" {
		return nil
	}
	port, ok := hostport.Port(f.HTTP)
	if !ok {
		return errors.New("an address like 127.0.0.1:7652 is needed")
	}
	if f.HTTPAnywhere || f.HTTPTLS {
		return nil
	}
	if err := httpserver.CheckAddr(ctx, f.HTTP); err != nil {
		return fmt.Errorf("%w. Without TLS others could read the traffic, so use a loopback address such as %s. "+
			"For other machines use --http-tls; --http-anywhere allows plain HTTP, without the console",
			err, net.JoinHostPort(hostport.DefaultHost, port))
	}
	return nil
}

// proxiedHosts returns the names of --http-host. A value from the configuration file may be empty or contain commas.
func (f *Config) proxiedHosts() []string {
	return strings.FieldsFunc(strings.Join(f.HTTPHosts, ","), func(r rune) bool { return r == ',' || r == ' ' })
}

// checkHTTPHosts returns what is wrong with --http-host.
func checkHTTPHosts(f *Config) error {
	hosts := f.proxiedHosts()
	if len(hosts) > 0 && f.HTTP == "" && f.Console == "" && f.API == "" {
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
func (f *Config) proxyList() string { return strings.Join(f.TrustedProxies, ",") }

// checkProxies returns what is wrong with --trusted-proxy.
func (f *Config) checkProxies() error {
	proxies, err := webport.ParseProxies(f.proxyList())
	if len(proxies) > 0 && f.HTTP == "" && f.Console == "" && f.API == "" {
		return errors.New("--trusted-proxy needs --http HOST:PORT or --api HOST:PORT")
	}
	return err
}

// startHTTP starts the HTTP server at --http. It returns nil if that setting is empty.
func startHTTP(
	ctx context.Context, f *Config, version string, certificates *certificate.Store, page http.Handler,
	logins *loginlimit.Limit, logger *slog.Logger,
) (*httpserver.Server, error) {
	if f.HTTP == "" {
		return nil, nil
	}
	token, err := f.readMetricsToken(logger)
	if err != nil {
		return nil, err
	}
	listener, err := listenWhenFree(ctx, f.HTTP)
	if err != nil {
		return nil, fmt.Errorf("--http: %w", err)
	}
	o := httpserver.Options{
		Listener: listener, Version: version, Logger: logger, MetricsToken: token, Anywhere: f.HTTPAnywhere, LoginLimit: logins,
	}
	o.Hosts, o.TrustedProxies = strings.Join(f.proxiedHosts(), ","), f.proxyList()
	at := "http://" + listener.Addr().String()
	if f.HTTPTLS {
		at, o.TLS = "https://"+listener.Addr().String(), certificates.WebConfig()
	}
	if f.HTTPAnywhere && !f.HTTPTLS { // no console, since passwords would travel in plain text
		logger.Info("metrics at " + at + "/metrics")
	} else {
		logger.Info("console at " + at + ", metrics at " + at + "/metrics")
		o.Console = page
	}
	return httpserver.Start(o), nil
}

// readMetricsToken returns the token in --metrics-token-file, or "" if that setting is empty.
func (f *Config) readMetricsToken(logger *slog.Logger) (string, error) {
	if f.MetricsTokenFile == "" {
		return "", nil
	}
	token, _, err := secretfile.Read(f.MetricsTokenFile)
	if err != nil {
		return "", fmt.Errorf("--metrics-token-file: %w", err)
	}
	if readableByAll(f.MetricsTokenFile) {
		logger.Warn("every user of the machine can read the file with the token for metrics: chmod 0600, or 0640 for a group", "file", f.MetricsTokenFile)
	}
	if secretfile.IsShort(token) {
		logger.Warn("the metrics token is short enough to be guessed: replace it with a random one", "file", f.MetricsTokenFile,
			"min_length", secretfile.MinLength)
	}
	return token, nil
}

func readableByAll(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().Perm()&0o007 != 0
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
