package certificate

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

var errNotYetValid = errors.New("is not valid yet")

// inForce is the configuration for new connections. Its two parts are replaced independently, so that a rejected
// certificate does not delay the removal of a client CA, and a broken client CA does not delay a renewal.
type inForce struct {
	identity *identity
	trust    *trust

	config, web, mutualWeb *tls.Config
}

func newInForce(id *identity, t *trust) *inForce {
	config := &tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{id.pair},
		// Connections are long-lived, so resumption saves little. It would also let a client whose certificate is no
		// longer trusted connect with an old ticket.
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true, // large frames are usual
	}
	web := config.Clone()
	web.NextProtos = []string{"http/1.1"}
	config.ClientAuth, config.ClientCAs = t.auth, t.pool
	mutualWeb := web.Clone()
	if t.pool != nil {
		mutualWeb.ClientAuth, mutualWeb.ClientCAs = tls.RequireAndVerifyClientCert, t.pool
	}
	return &inForce{id, t, config, web, mutualWeb}
}

// identity is the broker's certificate chain and key.
type identity struct {
	file             string
	certificate, key []byte // as read
	pair             tls.Certificate
	// The chain is valid only while all of its certificates are. These two begin last and end first.
	beginsLast, endsFirst *x509.Certificate
}

// identity returns the identity in c. It returns old, which may be nil, if nothing has changed and with every error.
// Only a valid chain replaces a valid one.
func (f *Files) identity(c *contents, old *identity) (*identity, error) {
	if old != nil && c.pairErr == nil && old.file == f.Certificate &&
		bytes.Equal(old.certificate, c.certificate) && bytes.Equal(old.key, c.key) {
		return old, nil
	}
	pair, err := f.pair(c)
	if err != nil {
		return old, err
	}
	chain, err := certificates(c.certificate)
	if err != nil {
		return old, err
	}
	id := &identity{f.Certificate, c.certificate, c.key, pair, pair.Leaf, pair.Leaf}
	for _, link := range chain[1:] {
		if link.NotBefore.After(id.beginsLast.NotBefore) {
			id.beginsLast = link
		}
		if link.NotAfter.Before(id.endsFirst.NotAfter) {
			id.endsFirst = link
		}
	}
	if err := id.checkTime(); err != nil && old != nil && old.checkTime() == nil {
		return old, err
	}
	return id, nil
}

func (id *identity) checkTime() error {
	switch now, from, until := time.Now(), id.beginsLast.NotBefore, id.endsFirst.NotAfter; {
	case now.After(until):
		return fmt.Errorf("%s has expired: clients refuse it since %s", id.describe(id.endsFirst), until.Format(time.RFC3339))
	case now.Before(from):
		return fmt.Errorf("%s %w: clients refuse it until %s",
			id.describe(id.beginsLast), errNotYetValid, from.Format(time.RFC3339))
	}
	return nil
}

func (id *identity) describe(c *x509.Certificate) string {
	if c == id.pair.Leaf {
		return "the certificate " + id.file
	}
	return fmt.Sprintf("the intermediate certificate %q in %s", c.Subject, id.file)
}

// trust says which client certificates are accepted.
type trust struct {
	clientCA []byte // as read
	auth     tls.ClientAuthType
	pool     *x509.CertPool
}

// trust returns the trust in c. It returns old, which may be nil, if nothing has changed and with every error.
func (f *Files) trust(c *contents, old *trust) (*trust, error) {
	t := &trust{clientCA: c.clientCA}
	switch {
	case c.clientCAErr != nil:
		return old, c.clientCAErr
	case f.ClientCA != "" && f.ClientOptional:
		t.auth = tls.VerifyClientCertIfGiven
	case f.ClientCA != "":
		t.auth = tls.RequireAndVerifyClientCert
	}
	if old != nil && old.auth == t.auth && bytes.Equal(old.clientCA, t.clientCA) {
		return old, nil
	}
	if f.ClientCA != "" {
		t.pool = x509.NewCertPool()
		if !t.pool.AppendCertsFromPEM(c.clientCA) {
			return old, fmt.Errorf("%s has no CA certificate%s", f.ClientCA, whatInstead(c.clientCA))
		}
	}
	return t, nil
}
