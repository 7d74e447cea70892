package certificate

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// pollEvery is how often Watch reads the files.
	pollEvery = 10 * time.Second
	// Warnings begin warnBefore ahead of a certificate's expiry, but only in the last fifth of its lifetime.
	warnBefore = 14 * 24 * time.Hour
	warnEvery  = 24 * time.Hour
)

// Store holds the current certificates of a broker, and replaces them when their files change. It is safe for
// concurrent use.
type Store struct {
	log     *slog.Logger
	current atomic.Pointer[inForce]

	mu       sync.Mutex // serializes reloads, and guards the following fields
	files    Files
	rejected *contents // the contents that the previous poll rejected, or nil
	warnedAt time.Time
}

// Open loads the files. Its error tells the operator what is wrong with them.
func Open(f Files, log *slog.Logger) (*Store, error) {
	c := f.read()
	id, err := f.identity(&c, nil)
	if err != nil {
		return nil, err
	}
	t, err := f.trust(&c, nil)
	if err != nil {
		return nil, err
	}
	s := &Store{log: log, files: f}
	s.current.Store(newInForce(id, t))
	s.warn()
	return s, nil
}

// Config returns a server configuration that uses the current certificates for each new connection.
func (s *Store) Config() *tls.Config {
	return s.following(func(f *inForce) *tls.Config { return f.config })
}

// WebConfig is like Config for an HTTP server. It does not ask clients for a certificate.
func (s *Store) WebConfig() *tls.Config {
	return s.following(func(f *inForce) *tls.Config { return f.web })
}

// MutualWebConfig is like WebConfig, but while there is a client CA, it requires a certificate from that CA, even with
// Files.ClientOptional.
func (s *Store) MutualWebConfig() *tls.Config {
	return s.following(func(f *inForce) *tls.Config { return f.mutualWeb })
}

// following returns a configuration that calls choose with the current certificates for each new connection.
func (s *Store) following(choose func(*inForce) *tls.Config) *tls.Config {
	config := choose(s.current.Load()).Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return choose(s.current.Load()), nil }
	return config
}

// Expires returns the earliest expiry of the certificates in the current chain.
func (s *Store) Expires() time.Time { return s.current.Load().identity.endsFirst.NotAfter }

// CheckTime returns an error if the current chain has expired or is not valid yet.
func (s *Store) CheckTime() error { return s.current.Load().identity.checkTime() }

// Reload reads the files at once. The key pair or client CA that has an error stays as it was. Changes and errors are
// logged.
func (s *Store) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.files.read()
	return s.report(s.apply(&c))
}

// Use takes the certificates from other files from now on. If the key pair or the client CA has an error, its previous
// files stay in force and are watched. Only a certificate that is not valid yet is watched instead, and taken when it is.
func (s *Store) Use(f Files) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.files
	s.files = f
	c := f.read()
	identityErr, trustErr := s.apply(&c)
	if identityErr != nil && !errors.Is(identityErr, errNotYetValid) {
		s.files.Certificate, s.files.Key = before.Certificate, before.Key
	}
	if trustErr != nil {
		s.files.ClientCA, s.files.ClientOptional = before.ClientCA, before.ClientOptional
	}
	return s.report(identityErr, trustErr)
}

// Watch polls the files until ctx ends.
func (s *Store) Watch(ctx context.Context) {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			s.poll()
		case <-ctx.Done():
			return
		}
	}
}

// poll loads the files that have changed. Operators replace files one after the other, so an error is logged only if
// the next poll finds the same contents.
func (s *Store) poll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.warn()
	now := s.files.read()
	identityErr, trustErr := s.apply(&now)
	if identityErr == nil && trustErr == nil {
		s.rejected = nil
		return
	}
	again := s.rejected != nil && s.rejected.equal(&now)
	s.rejected = &now
	// A certificate that is not valid yet is logged only at its first poll.
	if early := errors.Is(identityErr, errNotYetValid); early == again {
		identityErr = nil
	}
	if !again {
		trustErr = nil
	}
	_ = s.report(identityErr, trustErr) // there is no caller to return it to
}

// apply puts the valid parts of c into force, and logs those that have changed.
func (s *Store) apply(c *contents) (identityErr, trustErr error) {
	old := s.current.Load()
	id, identityErr := s.files.identity(c, old.identity)
	t, trustErr := s.files.trust(c, old.trust)
	if id != old.identity || t != old.trust {
		s.current.Store(newInForce(id, t))
	}
	if t != old.trust {
		s.log.Info("the new TLS client CA is in force", "file", s.files.ClientCA)
	}
	if id != old.identity {
		s.log.Info("new TLS certificates are in force", "subject", id.pair.Leaf.Subject.String(), "expires", s.Expires())
		s.warnedAt = time.Time{}
		s.warn()
	}
	return identityErr, trustErr
}

// report logs the errors of apply, and returns them as one.
func (s *Store) report(identityErr, trustErr error) error {
	switch {
	case errors.Is(identityErr, errNotYetValid):
		s.log.Warn("the new TLS certificates are not valid yet: the previous ones stay in force until then",
			"error", identityErr, "expires", s.Expires())
	case identityErr != nil:
		s.log.Error("the new TLS certificates are rejected: the previous ones stay in force",
			"error", identityErr, "expires", s.Expires())
	}
	if trustErr != nil {
		s.log.Error("the new TLS client CA is rejected: the previous one stays in force", "error", trustErr)
	}
	return errors.Join(identityErr, trustErr)
}

// warn logs, at most once a day, why clients refuse the current certificate or soon will.
func (s *Store) warn() {
	now, id := time.Now(), s.current.Load().identity
	if now.Sub(s.warnedAt) < warnEvery {
		return
	}
	leaf, ending := id.pair.Leaf, id.endsFirst
	left := ending.NotAfter.Sub(now)
	file, subject := slog.String("file", id.file), slog.String("subject", ending.Subject.String())
	switch {
	case left <= 0:
		s.log.Error("the TLS certificate has expired, and clients refuse it: replace the file", file, "expired", ending.NotAfter, subject)
	case now.Before(id.beginsLast.NotBefore):
		s.log.Error("the TLS certificate is not valid yet, and clients refuse it: check the system clock",
			file, "from", id.beginsLast.NotBefore)
	case left < min(warnBefore, ending.NotAfter.Sub(ending.NotBefore)/5):
		s.log.Warn("the TLS certificate expires soon: replace the file", file, "expires", ending.NotAfter, "left", left.Round(time.Minute), subject)
	case len(leaf.DNSNames)+len(leaf.IPAddresses) == 0:
		s.log.Warn("the TLS certificate names no host (subjectAltName), and most clients refuse it", file)
	default:
		return
	}
	s.warnedAt = now
}
