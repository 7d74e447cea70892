package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/internal/certificate"
)

// secured is how servers are reached with --tls: leasemq and NATS, which have the same certificate.
type secured struct {
	file   string // certificate and key; "": there is no TLS
	client *tls.Config
}

var over secured

// makeSecured makes the certificate.
func makeSecured(dir string) error {
	authority, err := certificate.NewAuthority("peers", 24*time.Hour)
	if err != nil {
		return err
	}
	pair, err := authority.Broker("peers", []string{"127.0.0.1"}, 24*time.Hour)
	if err != nil {
		return err
	}
	over.file = filepath.Join(dir, "peers.pem")
	over.client = &tls.Config{RootCAs: x509.NewCertPool()}
	over.client.RootCAs.AppendCertsFromPEM(authority.PEM())
	return os.WriteFile(over.file, append(pair.Certificate, pair.Key...), 0o600)
}
