// Package certificate reads the certificates of a broker from files, reads them again when they change, and makes some
// for trying.
package certificate

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
)

// Files says where the certificates of a broker are. All of them are PEM.
type Files struct {
	Certificate string // the broker's own first, then those that signed it, without the last one
	Key         string
	ClientCA    string // the authorities of clients' certificates; empty: clients are not asked for any
	// ClientOptional lets clients without a certificate connect, too. One that is not valid is refused in any case.
	ClientOptional bool
}

// contents are the files as they were read together.
type contents struct{ certificate, key, clientCA []byte }

func (c *contents) equal(o *contents) bool {
	return bytes.Equal(c.certificate, o.certificate) && bytes.Equal(c.key, o.key) && bytes.Equal(c.clientCA, o.clientCA)
}

func (f *Files) read() (c contents, err error) {
	if c.certificate, err = os.ReadFile(f.Certificate); err != nil {
		return c, fmt.Errorf("the certificate: %w", err)
	}
	if c.key, err = readKey(f.Key); err != nil {
		return c, err
	}
	if f.ClientCA != "" {
		if c.clientCA, err = os.ReadFile(f.ClientCA); err != nil {
			return c, fmt.Errorf("the authority of clients: %w", err)
		}
	}
	return c, nil
}

// readKey reads a private key that not everybody can read.
func readKey(path string) ([]byte, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("the private key: %w. Who runs the broker has to own the file, or be in its group with mode 0640", err)
	}
	if err != nil {
		return nil, fmt.Errorf("the private key: %w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("the private key: %w", err)
	}
	if others := info.Mode().Perm() & 0o006; others != 0 {
		return nil, fmt.Errorf("the private key %s can be read or changed by every user of the machine (mode %#o): chmod 0600 %s, "+
			"or 0640 for a group (Kubernetes: defaultMode: 0440)", path, info.Mode().Perm(), path)
	}
	key, err := io.ReadAll(file)
	if err != nil {
		return nil, fmt.Errorf("the private key: %w", err)
	}
	return key, nil
}

// config makes what TLS needs of c.
func (f *Files) config(c *contents) (*tls.Config, *x509.Certificate, error) {
	pair, err := f.pair(c)
	if err != nil {
		return nil, nil, err
	}
	config := &tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair},
		// Connections last, so there is little to gain by resuming; and a client that is not to come any more must not
		// come with a ticket of before.
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true, // large frames are usual
	}
	if f.ClientCA != "" {
		config.ClientCAs = x509.NewCertPool()
		if !config.ClientCAs.AppendCertsFromPEM(c.clientCA) {
			return nil, nil, fmt.Errorf("%s has no certificate of an authority%s", f.ClientCA, whatInstead(c.clientCA))
		}
		config.ClientAuth = tls.RequireAndVerifyClientCert
		if f.ClientOptional {
			config.ClientAuth = tls.VerifyClientCertIfGiven
		}
	}
	return config, pair.Leaf, nil
}

// pair joins the broker's certificate and its key, and says what is wrong with them.
func (f *Files) pair(c *contents) (tls.Certificate, error) {
	chain, err := certificates(c.certificate)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("%s: %w", f.Certificate, err)
	}
	if len(chain) == 0 {
		return tls.Certificate{}, fmt.Errorf("%s has no certificate%s", f.Certificate, whatInstead(c.certificate))
	}
	if block := firstBlock(c.key, "PRIVATE KEY"); block == nil {
		return tls.Certificate{}, fmt.Errorf("%s has no private key%s", f.Key, whatInstead(c.key))
	} else if block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "" {
		return tls.Certificate{}, fmt.Errorf("the private key %s needs a passphrase, and nobody is there to type it: "+
			"write it without one (openssl pkey -in %s -out NEW), and keep others from reading it", f.Key, f.Key)
	}
	pair, err := tls.X509KeyPair(c.certificate, c.key)
	if err == nil {
		return pair, nil
	}
	for _, other := range chain[1:] {
		alone := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: other.Raw})
		if _, err := tls.X509KeyPair(alone, c.key); err == nil {
			return tls.Certificate{}, fmt.Errorf("the certificates in %s are in the wrong order: that of the broker (%s) has to be the first, "+
				"and the one that signed it the next", f.Certificate, other.Subject)
		}
	}
	if strings.Contains(err.Error(), "does not match") {
		return tls.Certificate{}, fmt.Errorf("the private key %s does not belong to the certificate %s (%s)", f.Key, f.Certificate, chain[0].Subject)
	}
	return tls.Certificate{}, fmt.Errorf("the certificate %s and the key %s: %w", f.Certificate, f.Key, err)
}

func certificates(text []byte) (list []*x509.Certificate, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d in it is broken: %w", len(list)+1, err)
		}
		list = append(list, c)
	}
	return list, nil
}

// firstBlock is the first one whose type ends so; nil: there is none.
func firstBlock(text []byte, end string) *pem.Block {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if strings.HasSuffix(block.Type, end) {
			return block
		}
	}
	return nil
}

// whatInstead helps people who have named the wrong file.
func whatInstead(text []byte) string {
	switch {
	case len(text) == 0:
		return ": it is empty"
	case firstBlock(text, "PRIVATE KEY") != nil:
		return ", but a private key: are the two files swapped?"
	case firstBlock(text, "CERTIFICATE") != nil:
		return ", but a certificate: are the two files swapped?"
	}
	return ": it is no PEM file, whose parts begin with a line like -----BEGIN CERTIFICATE-----"
}
