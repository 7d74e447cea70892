package bench

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/leasemq/internal/config/certificate"
)

const (
	// childHost is the name in the certificate of a child.
	childHost = "127.0.0.1"
	// authorityFile lies in a child's directory, and lets other processes verify its certificate.
	authorityFile = "bench-ca.pem"
)

// securedChild changes o so that the broker listens only with TLS, using a new certificate. It returns the TLS
// configuration for its clients.
func securedChild(o *ChildOptions) (*tls.Config, error) {
	authority, err := certificate.NewAuthority("leasemq bench", 24*time.Hour)
	if err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	pair, err := authority.Broker("leasemq bench", []string{childHost}, 24*time.Hour)
	if err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	both := filepath.Join(o.Dir, "bench.pem")
	if err := os.WriteFile(both, append(pair.Certificate, pair.Key...), 0o600); err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	if err := os.WriteFile(filepath.Join(o.Dir, authorityFile), authority.PEM(), 0o600); err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	o.Listen = "none"
	o.Args = append(o.Args, "--tls-listen", "127.0.0.1:0", "--tls-cert", both, "--tls-key", both)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority.PEM())
	return config, nil
}
