package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/httpserver"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/httpapi"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/system/unexported"
	"github.com/leasemq/leasemq/internal/system/webport"
)

func (f *brokerFlags) apiNeedsClientCert() bool { return f.apiClientCert.value == "required" }

// checkAPI calls refuse if a setting of the API is invalid, or if other machines could reach the API without TLS.
func (f *brokerFlags) checkAPI(ctx context.Context, refuse func(setting string, why error)) {
	if f.apiNeedsClientCert() && (!f.apiTLS || f.tls.clientCA == "") {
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
			return own.connect.Load() != nil && (node == nil || node.CheckLeader() == nil)
		},
		Upgraded: func() bool {
			const formatOf04 = 9
			return !f.cluster.enabled() || own.ask(func(e *broker.Engine) bool { return unexported.LookupsOf(e).Format() > formatOf04 })
		},
		KnowsKey: func(topic, key string) (known, open bool) {
			known = own.ask(func(e *broker.Engine) bool {
				open = true
				return unexported.LookupsOf(e).KnowsUniqueKey(topic, key)
			})
			return known, open
		},
		DefaultGroup: func(topic, user string) (group string) {
			own.ask(func(e *broker.Engine) bool {
				group = unexported.LookupsOf(e).DefaultGroup(topic, user)
				return true
			})
			return group
		},
		MayLook: func(topic, user string) bool {
			return own.ask(func(e *broker.Engine) bool { return unexported.LookupsOf(e).MayLook(topic, user) })
		},
	}
	scheme := "http://"
	if f.apiTLS {
		scheme, o.TLS = "https://", certificates.WebConfig()
	}
	if f.apiNeedsClientCert() {
		o.TLS = certificates.MutualWebConfig()
	} else if f.apiTLS && f.tls.clientCA != "" && f.apiClientCert.value == "" {
		logger.Warn("the HTTP API accepts callers without a client certificate: set --api-client-cert to required or none")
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
