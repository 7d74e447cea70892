package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/protocol"
)

// tlsFlags are the settings of the broker's port with TLS.
type tlsFlags struct {
	listen              hostPort // empty if there is no TLS port
	cert, key, clientCA string
	clientCert          choice
}

func (f *tlsFlags) define(flags *pflag.FlagSet) {
	f.clientCert = oneOf("required", "optional")
	flags.Var(&f.listen, "tls-listen",
		"address for TLS connections, in addition to --listen; the usual port is 7651 (default: nowhere)")
	flags.StringVar(&f.cert, "tls-cert", "",
		"`FILE` with the broker's certificate chain in PEM format; 'leasemq cert dev' creates one for testing")
	flags.StringVar(&f.key, "tls-key", "",
		"`FILE` with the certificate's private key; only the broker's user or group may have read access")
	flags.StringVar(&f.clientCA, "tls-client-ca", "",
		"`FILE` with the CA certificates that verify client certificates on --tls-listen and with --api-tls "+
			"(default: clients need none)")
	flags.Var(&f.clientCert, "tls-client-cert",
		"whether clients of --tls-listen must present a certificate when --tls-client-ca is set")
}

// checkTLS returns an error for missing or conflicting TLS settings.
func (f *brokerFlags) checkTLS() error {
	t := &f.tls
	switch {
	case !f.needCertificates() && t.cert+t.key+t.clientCA != "":
		return errors.New("--tls-cert, --tls-key and --tls-client-ca need --tls-listen HOST:PORT, for example --tls-listen 127.0.0.1:7651")
	case t.listen == "" && f.listen == "":
		return errors.New("--listen none needs --tls-listen HOST:PORT: there would be no port at all")
	case t.listen == "" && t.clientCA != "" && !f.apiUsesClientCA():
		return errors.New("--tls-client-ca needs --tls-listen HOST:PORT, or --api-tls without --api-client-cert none: " +
			"no port would use it")
	case t.listen != "" && (t.cert == "" || t.key == ""):
		return errors.New(
			"--tls-listen needs --tls-cert FILE and --tls-key FILE; 'leasemq cert dev' creates test certificates")
	}
	return nil
}

// checkPorts refuses two ports with one address.
func (f *brokerFlags) checkPorts(refuse func(setting string, why error)) {
	taken := map[string]string{}
	for _, x := range []struct{ name, addr string }{
		{"listen", string(f.listen)}, {"tls-listen", string(f.tls.listen)}, {"http", f.http}, {"api", f.api},
		{"console", f.console}, {"profile", f.profiles}, {f.cluster.listenSetting(), f.cluster.peerAddr()},
	} {
		if x.addr == "" || strings.HasSuffix(x.addr, ":0") {
			continue
		}
		if other := taken[x.addr]; other != "" {
			refuse(x.name, fmt.Errorf("--%s and --%s are both %s, and each needs a port of its own", other, x.name, x.addr))
		}
		taken[x.addr] = x.name
	}
}

// needCertificates reports whether any port uses TLS.
func (f *brokerFlags) needCertificates() bool {
	return f.tls.listen != "" || f.http != "" && f.httpTLS || f.api != "" && f.apiTLS
}

func (f *tlsFlags) files() certificate.Files {
	return certificate.Files{
		Certificate: f.cert, Key: f.key, ClientCA: f.clientCA, ClientOptional: f.clientCert.value == "optional",
	}
}

// openCertificates loads the broker's certificates. It returns nil if no port uses TLS.
func (f *brokerFlags) openCertificates(log *slog.Logger) (*certificate.Store, error) {
	if !f.needCertificates() {
		return nil, nil
	}
	s, err := certificate.Open(f.tls.files(), log)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	return s, nil
}

// watchCertificates reloads the certificate files when they change, until stop is called. SIGHUP also reloads them; see
// running.reload.
func watchCertificates(s *certificate.Store) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.Watch(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// describePorts formats the broker's addresses for the log. One of them may be nil.
func describePorts(plain, secured net.Addr) string {
	switch {
	case secured == nil:
		return plain.String()
	case plain == nil:
		return secured.String() + " with TLS"
	default:
		return plain.String() + " and, with TLS, on " + secured.String()
	}
}

// certificateStats returns the metric for the expiry time of the current certificate. s may be nil.
func certificateStats(s *certificate.Store) []protocol.Stat {
	if s == nil {
		return nil
	}
	return []protocol.Stat{{Name: "tls_certificate_expires", Value: uint64(max(s.Expires().Unix(), 0))}}
}

// awaitFreePorts calls awaitFreePort for each address that is not empty.
func awaitFreePorts(ctx context.Context, addrs ...hostPort) error {
	for _, addr := range addrs {
		if addr == "" {
			continue
		}
		if err := awaitFreePort(ctx, string(addr)); err != nil {
			return err
		}
	}
	return nil
}

// portOrNone is a flag that takes an address or "none".
type portOrNone struct{ *hostPort }

func (p portOrNone) Type() string { return "HOST:PORT|none" }

func (p portOrNone) String() string {
	if p.hostPort == nil || *p.hostPort == "" {
		return "none"
	}
	return string(*p.hostPort)
}

func (p portOrNone) Set(s string) error {
	if s == "none" {
		*p.hostPort = ""
		return nil
	}
	return p.hostPort.Set(s)
}
