package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/hostport"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/httpapi"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/internal/web/webport"
)

// apiUsesClientCA reports whether callers of the API need a certificate whenever --tls-client-ca is set.
func (f *Config) apiUsesClientCA() bool { return f.APITLS && f.APIClientCert != "none" }

// checkAPI calls refuse if a setting of the API is invalid, or if other machines could reach the API without TLS.
func (f *Config) checkAPI(ctx context.Context, refuse func(setting string, why error)) {
	if f.APIClientCert == "required" && (!f.APITLS || f.TLS.ClientCA == "") {
		refuse("api-client-cert", errors.New("--api-client-cert required needs --api-tls and --tls-client-ca FILE"))
	}
	switch port, ok := hostport.Port(f.API); {
	case f.API == "" && f.APITLS:
		refuse("api-tls", errors.New("--api-tls needs --api HOST:PORT"))
	case f.API == "":
	case !ok:
		refuse("api", errors.New("an address like 127.0.0.1:7653 is needed"))
	case f.APITLS && (f.TLS.Cert == "" || f.TLS.Key == ""):
		refuse("api-tls", errors.New(
			"--api-tls needs --tls-cert FILE and --tls-key FILE; 'leasemq cert dev' creates test certificates"))
	case !f.APITLS && !f.ListenAnywhere:
		if err := httpserver.CheckAddr(ctx, f.API); err != nil {
			refuse("api", fmt.Errorf("%w. Without TLS others could read passwords, so use a loopback address such as %s. "+
				"For other machines use --api-tls; --listen-anywhere allows plain HTTP",
				err, net.JoinHostPort(hostport.DefaultHost, port)))
		}
	}
}

// startAPI starts the HTTP API at --api, if that is set. When ctx ends, the API shuts down first, because it needs the
// broker to finish its requests. brokerCtx ends after that. The caller must call stop before it returns.
func startAPI(
	ctx context.Context, f *Config, certificates *certificate.Store, own *ownClient, logins *loginlimit.Limit,
	logger *slog.Logger,
) (brokerCtx context.Context, stop func(), err error) {
	if f.API == "" {
		return ctx, func() {}, nil
	}
	listener, err := listenWhenFree(ctx, f.API)
	if err != nil {
		return nil, nil, fmt.Errorf("--api: %w", err)
	}
	proxies, _ := webport.ParseProxies(f.proxyList()) // checkProxies has validated them
	o := httpapi.Options{
		Listener: listener, Hosts: f.proxiedHosts(), Connect: own.open, LoginLimit: logins, Logger: logger,
		MaxConnections: httpapi.ConnectionLimit(), Proxies: proxies, Awake: own.awake, Compression: f.APICompress,
		HasLeader: func() bool {
			node := own.node.Load()
			if own.connect.Load() == nil {
				return false
			} else if node != nil {
				return node.CheckLeader() == nil
			}
			return !own.ask((*broker.Engine).WritesStalled)
		},
		WhyStopped: func() (why string) {
			own.ask(func(e *broker.Engine) bool {
				if site := e.Site(); site.HasMoved() {
					why = site.WhyStopped()
				}
				return true
			})
			return why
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
	if f.APITLS {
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
