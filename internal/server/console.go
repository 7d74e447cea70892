package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/leasemq/leasemq/internal/config/hostport"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// In a container, --http must listen on every address for probes and metrics. A sidecar's connections to such a port
// come from the loopback, so the caller's address proves nothing there. --console is a separate port, whose own address
// says who can reach it.

// consoleConnections limits --console. A browser opens about six connections.
var consoleConnections = webport.Limits{Total: 256, PerHost: 64}

// checkConsole returns an error if --console is malformed, or if other machines can reach it without --listen-anywhere.
func (f *Config) checkConsole(ctx context.Context) error {
	if f.Console == "" {
		return nil
	}
	port, ok := hostport.Port(f.Console)
	if !ok {
		return errors.New("an address like 127.0.0.1:7656 is needed")
	}
	if f.ListenAnywhere {
		return nil
	}
	if err := httpserver.CheckAddr(ctx, f.Console); err != nil {
		return fmt.Errorf("%w. This port has no TLS, so use a loopback address such as %s. "+
			"For other machines use --http with --http-tls; --listen-anywhere allows it anyway",
			err, net.JoinHostPort(hostport.DefaultHost, port))
	}
	return nil
}

// startConsole serves page at --console, if that is set, until stop is called.
func startConsole(ctx context.Context, f *Config, page http.Handler, logger *slog.Logger) (stop func(), err error) {
	if f.Console == "" {
		return func() {}, nil
	}
	listener, err := listenWhenFree(ctx, f.Console)
	if err != nil {
		return nil, fmt.Errorf("--console: %w", err)
	}
	if f.admitsAnyone() && !listener.Addr().(*net.TCPAddr).IP.IsLoopback() {
		page = webport.TrustNetwork(page)
	}
	// A container's port is often published on its host's loopback, so DNS rebinding is a threat on every address.
	hosts := f.proxiedHosts()
	checked := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !webport.IsLocalHost(r.Host, hosts) {
			http.Error(w, webport.WrongHost, http.StatusForbidden)
			return
		}
		page.ServeHTTP(w, r)
	})
	proxies, _ := webport.ParseProxies(f.proxyList()) // checkProxies has validated them
	connections := webport.Limit(listener, consoleConnections, logger)
	server := &http.Server{
		Handler: proxies.Resolve(checked), ConnState: connections.Track, ErrorLog: webport.ErrorLog(logger),
		ReadTimeout: 10 * time.Second, WriteTimeout: time.Minute, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10,
	}
	go func() {
		if err := server.Serve(connections); !errors.Is(err, http.ErrServerClosed) {
			logger.Error("the console's port has stopped answering", "error", err)
		}
	}()
	logger.Info("console at http://" + listener.Addr().String())
	return func() { server.Close() }, nil
}
