package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// TLSError explains why a TLS connection failed, and how to fix that. Dial does not retry after such an error. It wraps
// the error of crypto/tls or crypto/x509.
type TLSError struct {
	Advice string
	Err    error
}

func (e *TLSError) Error() string { return e.Advice + ": " + e.Err.Error() }

// Unwrap returns the error of crypto/tls or crypto/x509.
func (e *TLSError) Unwrap() error { return e.Err }

// secure performs the TLS handshake on nc. It closes nc after an error.
func (l *link) secure(ctx context.Context, nc net.Conn, addr string) (net.Conn, error) {
	config := l.opts.TLS.Clone()
	config.DynamicRecordSizingDisabled = true // large frames are usual
	if config.ServerName == "" {
		host, _, _ := net.SplitHostPort(addr)
		config.ServerName, _, _ = strings.Cut(host, "%")
		if host == "" { // as in ":7650"
			config.ServerName = "localhost"
		}
	}
	if len(config.Certificates) > 0 && config.GetClientCertificate == nil {
		config.GetClientCertificate = func(wanted *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			// If no certificate fits, send the first one. crypto/tls would send none, and the broker's error would then
			// be misleading.
			i := slices.IndexFunc(config.Certificates, func(c tls.Certificate) bool { return wanted.SupportsCertificate(&c) == nil })
			return &config.Certificates[max(i, 0)], nil
		}
	}
	c := tls.Client(nc, config)
	if err := c.HandshakeContext(ctx); err != nil {
		nc.Close()
		return nil, explainTLSError(err)
	}
	return c, nil
}

// explainTLSError wraps a TLS error that a retry cannot fix in a *TLSError with advice. It returns other errors
// unchanged.
func explainTLSError(err error) error {
	var header tls.RecordHeaderError
	var name x509.HostnameError
	var authority x509.UnknownAuthorityError
	var invalid x509.CertificateInvalidError
	var certificate *tls.CertificateVerificationError
	var remote *net.OpError
	switch {
	case errors.As(err, &header):
		return &TLSError{"the port does not use TLS: connect without TLS, or to the broker's TLS port " +
			"(--tls-listen)", err}
	case errors.As(err, &name):
		return &TLSError{"the broker's certificate is for other names: connect to one of them, or set the server " +
			"name (ServerName, --server-name)", err}
	case errors.As(err, &authority):
		return &TLSError{"the broker's certificate is signed by an untrusted authority: supply the authority's " +
			"certificate (RootCAs, --ca)", err}
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return &TLSError{"the broker's certificate is not valid at this time: it has to be renewed, or a clock is wrong", err}
	case errors.As(err, &certificate):
		return &TLSError{"the broker's certificate is not accepted", err}
	case errors.As(err, &remote) && remote.Op == "remote error":
		return &TLSError{adviceOnAlert(remote.Err.Error()), err}
	}
	return err
}

// adviceOnAlert explains why the broker has ended the handshake.
func adviceOnAlert(alert string) string {
	switch {
	case strings.Contains(alert, "certificate required"):
		return "the broker requires a client certificate: supply one with its key (Certificates, --cert and --cert-key)"
	case strings.Contains(alert, "certificate"):
		return "the broker does not accept the client's certificate: it must be valid and signed by an authority " +
			"that the broker trusts (--tls-client-ca)"
	}
	return fmt.Sprintf("the broker refuses the handshake (%s); its log has the reason", strings.TrimPrefix(alert, "tls: "))
}
