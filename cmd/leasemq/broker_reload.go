package main

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/config/certificate"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/web/httpserver"
)

// running is a running broker, with the parts that a reload of its settings can change.
type running struct {
	started  *brokerSettings // the settings at startup
	settings *brokerSettings // the settings of the last reload
	read     func(context.Context) *brokerSettings
	lines    *brokerLog
	hangups  <-chan os.Signal
	adjust   func(broker.Adjustable) // changes the engine and its network server

	certificates *certificate.Store // nil if no port uses TLS
	http         *httpserver.Server // nil without --http
	node         *cluster.Node      // nil for a single broker
}

// reloads lists the settings that SIGHUP can change, with the function that applies them. If the new settings are
// valid, every apply function runs, even if its settings are unchanged, because the files that they name may have
// changed. It must be safe to run while requests are served, and must keep the old values if it fails.
//
// Validation belongs in brokerFlags.check, so that an invalid setting changes nothing at all.
var reloads = []struct {
	settings []string
	apply    func(r *running, f *brokerFlags) error
}{
	{[]string{"log-level", "log-format"}, func(r *running, f *brokerFlags) error {
		r.lines.adjust(f)
		return nil
	}},
	{[]string{"limit", "retention", "retention-size", "retention-hard-size", "snapshot-every", "watermark"}, func(r *running, f *brokerFlags) error {
		r.adjust(f.adjustable())
		return nil
	}},
	{[]string{"tls-cert", "tls-key", "tls-client-ca", "tls-client-cert"}, func(r *running, f *brokerFlags) error {
		if r.certificates == nil || !f.needCertificates() { // a TLS port is added or removed only by a restart
			return nil
		}
		return r.certificates.Use(f.tls.files())
	}},
	{[]string{"metrics-token-file"}, (*running).reloadMetricsToken},
	{[]string{"cluster", "cluster-secret-file", "cluster-extra-secret-file"}, (*running).reloadCluster},
}

func (r *running) reloadMetricsToken(f *brokerFlags) error {
	if r.http == nil {
		return nil
	}
	if f.metricsToken == "" && (f.http != r.started.http || f.httpAnywhere != r.started.httpAnywhere) {
		return nil // keep the token until a restart applies the new HTTP settings
	}
	if info, err := os.Stat(f.metricsToken); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		return nil // a pipe can be read only once
	}
	token, err := f.readMetricsToken(r.lines.logger)
	if err == nil {
		r.http.SetMetricsToken(token)
	}
	return err
}

// isLive reports whether a setting can change while the broker runs.
func isLive(name string) bool {
	for _, r := range reloads {
		if slices.Contains(r.settings, name) {
			return true
		}
	}
	return false
}

// adjustable returns the engine options that can change while the broker runs.
func (f *brokerFlags) adjustable() broker.Adjustable {
	return broker.Adjustable{
		Limits: f.limits.limits, Watermark: int(cmp.Or(f.watermark, 100)), SnapshotBytes: int64(f.snapshot),
		Retention: broker.Retention{Age: cmp.Or(f.retention, -1), Bytes: int64(f.retentionSize), HardBytes: int64(f.hardSize)},
	}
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
			case <-r.hangups:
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

// reload reads the settings again and applies those that can change at run time. If any setting is invalid, it applies
// none. It reloads the current certificate files in either case.
func (r *running) reload(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reloadTime)
	defer cancel()
	if r.certificates != nil {
		_ = r.certificates.Reload() // it logs its own errors
	}
	log, before := r.lines.logger, r.settings
	next := before
	if info, err := os.Stat(before.File); err != nil || info.Mode().IsRegular() { // a pipe can be read only once
		next = r.read(ctx)
	}
	if next.File == "" && before.File != "" {
		log.Error("the configuration is not changed: its file is gone", "file", before.File)
		return
	}
	if len(next.Mistakes) > 0 {
		listed, _ := settings.Listed(next.Mistakes)
		for _, m := range listed {
			// The mistake is part of the message, because the log suppresses repeats of the same message.
			log.Error("a mistake in the configuration: " + m.String())
		}
		log.Error("the configuration is not changed", "file", next.File, "mistakes", len(next.Mistakes))
		return
	}
	for _, warning := range next.RelativePaths() {
		log.Warn(warning)
	}
	for _, x := range reloads {
		if err := x.apply(r, &next.brokerFlags); err != nil {
			log.Error("a setting could not be changed", "settings", strings.Join(x.settings, ", "), "error", err)
		}
	}
	var changed, waiting []string
	next.Flags.VisitAll(func(f *pflag.Flag) {
		was := before
		if !isLive(f.Name) {
			was = r.started
		}
		is := f.Value.String()
		switch {
		case is == was.Flags.Lookup(f.Name).Value.String():
		case !isLive(f.Name):
			waiting = append(waiting, f.Name)
		case settings.IsSecret(f):
			changed = append(changed, f.Name)
		default:
			changed = append(changed, f.Name+"="+is)
		}
	})
	r.settings = next
	if next.File != "" {
		log.Info("configuration read again", "file", next.File, "changed", strings.Join(changed, " "))
	}
	if len(waiting) > 0 {
		log.Warn("these settings change at the next start of the broker", "settings", strings.Join(waiting, ", "))
	}
}

// reloadCluster applies the addresses of the other nodes and the secrets.
func (r *running) reloadCluster(f *brokerFlags) error {
	started, next, logger := &r.started.cluster, &f.cluster, r.lines.logger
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
