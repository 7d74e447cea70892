package certificate

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// lookEvery is how often the files are compared with what is in force.
	lookEvery = 10 * time.Second
	// warnBefore is for how long before its end a certificate is warned of, at most a fifth of its whole time.
	warnBefore = 14 * 24 * time.Hour
	warnEvery  = 24 * time.Hour
)

// Store has the certificates in force, and replaces them when the files have changed.
type Store struct {
	log     *slog.Logger
	current atomic.Pointer[inForce]

	mu       sync.Mutex // one look at the files at a time
	files    Files
	broken   *contents // what the last look has found and not taken
	warnedAt time.Time
}

type inForce struct {
	contents
	files  Files
	config *tls.Config
	web    *tls.Config
	leaf   *x509.Certificate
}

// Open reads the files. The error says what is wrong with them, for the one who starts the broker.
func Open(f Files, log *slog.Logger) (*Store, error) {
	s := &Store{log: log, files: f}
	if _, err := s.take(); err != nil {
		return nil, err
	}
	s.warn()
	return s, nil
}

// Config is for a server. It follows the files.
func (s *Store) Config() *tls.Config {
	config := s.current.Load().config.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return s.current.Load().config, nil }
	return config
}

// WebConfig is for a server of web pages, whose visitors need no certificate. It follows the files, too.
func (s *Store) WebConfig() *tls.Config {
	config := s.current.Load().web.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return s.current.Load().web, nil }
	return config
}

// Expires is when the certificate in force ends.
func (s *Store) Expires() time.Time { return s.current.Load().leaf.NotAfter }

// CheckTime says why clients refuse the certificate in force at this time; nil: it is valid.
func (s *Store) CheckTime() error { return s.current.Load().checkTime() }

var errNotYetValid = errors.New("is not valid yet")

func (c *inForce) checkTime() error {
	switch now := time.Now(); {
	case now.Before(c.leaf.NotBefore):
		return fmt.Errorf("the certificate %s %w: clients refuse it until %s", c.files.Certificate, errNotYetValid, c.leaf.NotBefore.Format(time.RFC3339))
	case now.After(c.leaf.NotAfter):
		return fmt.Errorf("the certificate %s has expired: clients refuse it since %s", c.files.Certificate, c.leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// Reload reads the files at once. After an error the certificates of before stay in force. Both are logged.
func (s *Store) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	changed, err := s.take()
	s.tell(changed, err)
	return err
}

// Use takes the certificates from other files from now on. After an error those of before stay in force, and are
// watched. Only a certificate that is not valid yet is watched instead, and taken when it is.
func (s *Store) Use(f Files) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.files
	s.files = f
	changed, err := s.take()
	if err != nil && !errors.Is(err, errNotYetValid) {
		s.files = before
	}
	s.tell(changed, err)
	return err
}

// Watch looks at the files from time to time until ctx ends.
func (s *Store) Watch(ctx context.Context) {
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			s.look()
		case <-ctx.Done():
			return
		}
	}
}

// look takes what has changed. Files are replaced one after the other, so what does not fit together is a fault only if
// it stays like that.
func (s *Store) look() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, readErr := s.files.read()
	if readErr == nil && s.current.Load().equal(&now) {
		s.broken = nil
		s.warn()
		return
	}
	changed, err := s.take()
	if err == nil {
		s.broken = nil
		s.tell(changed, nil)
		return
	}
	again, early := s.broken != nil && s.broken.equal(&now), errors.Is(err, errNotYetValid)
	if again && !early || early && !again { // one that only has to wait is logged once
		s.tell(false, err)
	}
	s.broken = &now
	s.warn()
}

// take reads the files and puts them into force, if they are good. Only a valid certificate replaces a valid one.
func (s *Store) take() (changed bool, err error) {
	c, err := s.files.read()
	if err != nil {
		return false, err
	}
	if old := s.current.Load(); old != nil && old.files == s.files && old.equal(&c) {
		return false, nil
	}
	config, leaf, err := s.files.config(&c)
	if err != nil {
		return false, err
	}
	web := config.Clone()
	web.ClientAuth, web.ClientCAs, web.NextProtos = tls.NoClientCert, nil, []string{"http/1.1"}
	next := &inForce{c, s.files, config, web, leaf}
	if old := s.current.Load(); old != nil && old.checkTime() == nil {
		if err := next.checkTime(); err != nil {
			return false, err
		}
	}
	s.current.Store(next)
	s.warnedAt = time.Time{}
	return true, nil
}

func (s *Store) tell(changed bool, err error) {
	leaf := s.current.Load().leaf
	switch {
	case errors.Is(err, errNotYetValid):
		s.log.Warn("the new TLS certificates are taken when they are valid: those of before stay in force", "error", err, "expires", leaf.NotAfter)
	case err != nil:
		s.log.Error("the new TLS certificates are not taken: those of before stay in force", "error", err, "expires", leaf.NotAfter)
	case changed:
		s.log.Info("new TLS certificates are in force", "subject", leaf.Subject.String(), "expires", leaf.NotAfter)
		s.warn()
	}
}

// warn logs once a day what clients are going to refuse.
func (s *Store) warn() {
	now, leaf := time.Now(), s.current.Load().leaf
	if now.Sub(s.warnedAt) < warnEvery {
		return
	}
	left := leaf.NotAfter.Sub(now)
	file := slog.String("file", s.current.Load().files.Certificate)
	switch {
	case now.Before(leaf.NotBefore):
		s.log.Error("the TLS certificate is not valid yet, and clients refuse it: look at the clock", file, "from", leaf.NotBefore)
	case left <= 0:
		s.log.Error("the TLS certificate has expired, and clients refuse it: replace the file", file, "expired", leaf.NotAfter)
	case left < min(warnBefore, leaf.NotAfter.Sub(leaf.NotBefore)/5):
		s.log.Warn("the TLS certificate expires soon: replace the file", file, "expires", leaf.NotAfter, "left", left.Round(time.Minute))
	case len(leaf.DNSNames)+len(leaf.IPAddresses) == 0:
		s.log.Warn("the TLS certificate names no host (subjectAltName), and most clients refuse it", file)
	default:
		return
	}
	s.warnedAt = now
}
