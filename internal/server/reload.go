package server

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/web/httpserver"
)

// running is a running broker, with the parts that a reload of its settings can change.
type running struct {
	Process
	started *Config                 // the settings at startup
	adjust  func(broker.Adjustable) // changes the engine and its network server

	certificates *certificate.Store // nil if no port uses TLS
	http         *httpserver.Server // nil without --http
	node         *cluster.Node      // nil for a single broker
}

// reloads lists the settings that SIGHUP can change, with the function that applies them. If the new settings are
// valid, every apply function runs, even if its settings are unchanged, because the files that they name may have
// changed. It must be safe to run while requests are served, and must keep the old values if it fails.
//
// Validation belongs in Config.Check, so that an invalid setting changes nothing at all.
var reloads = []struct {
	settings []string
	apply    func(r *running, f *Config) error
}{
	{[]string{"log-level", "log-format"}, func(r *running, f *Config) error {
		r.Log.adjust(f.LogLevel, f.LogFormat)
		return nil
	}},
	{[]string{"limit", "retention", "retention-size", "retention-hard-size", "snapshot-every", "watermark"}, func(r *running, f *Config) error {
		r.adjust(f.adjustable())
		return nil
	}},
	{[]string{"tls-cert", "tls-key", "tls-client-ca", "tls-client-cert"}, func(r *running, f *Config) error {
		if r.certificates == nil || !f.needCertificates() { // a TLS port is added or removed only by a restart
			return nil
		}
		return r.certificates.Use(f.TLS.files())
	}},
	{[]string{"metrics-token-file"}, (*running).reloadMetricsToken},
	{[]string{"cluster", "cluster-secret-file", "cluster-extra-secret-file"}, (*running).reloadCluster},
}

func (r *running) reloadMetricsToken(f *Config) error {
	if r.http == nil {
		return nil
	}
	if f.MetricsTokenFile == "" && (f.HTTP != r.started.HTTP || f.HTTPAnywhere != r.started.HTTPAnywhere) {
		return nil // keep the token until a restart applies the new HTTP settings
	}
	if info, err := os.Stat(f.MetricsTokenFile); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		return nil // a pipe can be read only once
	}
	token, err := f.readMetricsToken(r.Log.Logger)
	if err == nil {
		r.http.SetMetricsToken(token)
	}
	return err
}

// IsLive reports whether a setting can change while the broker runs.
func IsLive(name string) bool {
	for _, r := range reloads {
		if slices.Contains(r.settings, name) {
			return true
		}
	}
	return false
}

// reloadTime bounds the validation of the settings, which may resolve host names.
const reloadTime = 10 * time.Second

// reloadOnHangup reloads the settings at each SIGHUP until stop is called.
func reloadOnHangup(r *running) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-r.Hangups:
				r.reload(ctx)
			case <-ctx.Done():
				return
			}
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

// reload applies the settings that can change at run time. It reloads the current certificate files even if the new
// settings are invalid.
func (r *running) reload(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reloadTime)
	defer cancel()
	if r.certificates != nil {
		_ = r.certificates.Reload() // it logs its own errors
	}
	r.Reload(ctx, func(next *Config) {
		for _, x := range reloads {
			if err := x.apply(r, next); err != nil {
				r.Log.Error("a setting could not be changed", "settings", strings.Join(x.settings, ", "), "error", err)
			}
		}
	})
}

// reloadCluster applies the addresses of the other nodes and the secrets.
func (r *running) reloadCluster(f *Config) error {
	started, next, logger := &r.started.Cluster, &f.Cluster, r.Log.Logger
	switch {
	case started.enabled() != next.enabled():
		return errors.New("--cluster can be set or removed only by a restart")
	case !started.enabled():
		return nil
	case next.usesTLS() && !started.usesTLS():
		return errors.New("these settings would turn on encryption between the nodes, through --cluster-tls or an address " +
			"that is not on the loopback: if that is intended, restart all nodes")
	}
	before := r.node.Access()
	a, err := next.readAccess(before, logger)
	if err != nil {
		return err
	}
	if !slices.Equal(slices.Sorted(maps.Keys(a.Members)), slices.Sorted(maps.Keys(before.Members))) {
		logger.Warn("names are added to and removed from --cluster at the next start of this node")
	}
	if next.peerAddr() != started.peerAddr() {
		logger.Warn("this node listens on its new peer address after its next start", "addr", next.peerAddr())
	}
	return r.node.Reload(a)
}
