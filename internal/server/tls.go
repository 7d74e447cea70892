package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/protocol"
)

// checkTLS returns an error for missing or conflicting TLS settings.
func (f *Config) checkTLS() error {
	t := &f.TLS
	switch {
	case !f.needCertificates() && t.Cert+t.Key+t.ClientCA != "":
		return errors.New("--tls-cert, --tls-key and --tls-client-ca need --tls-listen HOST:PORT, for example --tls-listen 127.0.0.1:7651")
	case t.Listen == "" && f.Listen == "":
		return errors.New("--listen none needs --tls-listen HOST:PORT: there would be no port at all")
	case t.Listen == "" && t.ClientCA != "" && !f.apiUsesClientCA():
		return errors.New("--tls-client-ca needs --tls-listen HOST:PORT, or --api-tls without --api-client-cert none: " +
			"no port would use it")
	case t.Listen != "" && (t.Cert == "" || t.Key == ""):
		return errors.New(
			"--tls-listen needs --tls-cert FILE and --tls-key FILE; 'leasemq cert dev' creates test certificates")
	}
	return nil
}

// needCertificates reports whether any port uses TLS.
func (f *Config) needCertificates() bool {
	return f.TLS.Listen != "" || f.HTTP != "" && f.HTTPTLS || f.API != "" && f.APITLS
}

func (f *TLSConfig) files() certificate.Files {
	return certificate.Files{
		Certificate: f.Cert, Key: f.Key, ClientCA: f.ClientCA, ClientOptional: f.ClientCert == "optional",
	}
}

// openCertificates loads the broker's certificates. It returns nil if no port uses TLS.
func (f *Config) openCertificates(log *slog.Logger) (*certificate.Store, error) {
	if !f.needCertificates() {
		return nil, nil
	}
	s, err := certificate.Open(f.TLS.files(), log)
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

// certificateStats returns the metric for the expiry time of the current certificate. s may be nil.
func certificateStats(s *certificate.Store) []protocol.Stat {
	if s == nil {
		return nil
	}
	return []protocol.Stat{{Name: "tls_certificate_expires", Value: uint64(max(s.Expires().Unix(), 0))}}
}
