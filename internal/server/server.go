// Package server assembles the program that "leasemq broker" runs: an engine or a node of a cluster, its ports, the
// console and the HTTP API. The caller fills a Config, checks it, and passes it to Run. The package knows no flags,
// variables or configuration files, although its errors name each setting by its flag.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/cluster/standby"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/durable"
	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/internal/web/httpserver"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// Process is what a server takes from the program that runs it.
type Process struct {
	Log     *Log
	Version string
	// Dial connects to another broker. A promoted standby uses it to reach its earlier sites.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// Reload is called for each value from Hangups, once the server listens. It reads the settings again, and passes
	// them to apply if they are valid. apply changes those for which IsLive is true, and logs its failures.
	Reload  func(ctx context.Context, apply func(*Config))
	Hangups <-chan os.Signal

	Verify        bool // see enginehook.Options
	KeepGCPercent bool // the operator has set GOGC
}

// Run runs a server until ctx ends or the server fails. It returns nil after a graceful shutdown. f must have passed
// Check. Run tunes the garbage collector and the scheduler, so it expects to have the process to itself.
func Run(ctx context.Context, f *Config, p Process) error {
	logger := p.Log.Logger
	if f.Profiles != "" {
		stop, err := serveProfiles(f.Profiles, logger)
		if err != nil {
			return err
		}
		defer stop()
	}
	if err := fileowner.RefuseRoot(f.Data); err != nil {
		return ConfigError{err}
	}
	if backup.Unfinished(f.Data) {
		return fmt.Errorf("a restore to %s has not finished: run it again, or empty the directory", f.Data)
	}
	// This is no mistake in the settings, so that "config check" works on a standby's machine before the take-over.
	if err := quorum.RefuseStandby(f.Data); err != nil {
		return ConfigError{err}
	}
	if err := f.checkReach(ctx); err != nil {
		return err
	}
	if err := standby.CheckFirstStart(ctx, f.Data, p.Dial); errors.Is(err, standby.ErrSiteInUse) {
		return ConfigError{err}
	} else if err != nil {
		return err
	}
	certificates, err := f.openCertificates(logger)
	if err != nil {
		return err
	}
	if certificates != nil {
		defer watchCertificates(certificates)()
	}
	var node cluster.Options
	if f.Cluster.enabled() {
		if node, err = f.Cluster.nodeOptions(ctx, logger); err != nil {
			return err
		}
	}
	if err := awaitFreePorts(ctx, f.Listen, f.TLS.Listen, f.Cluster.peerAddr()); err != nil {
		return err
	}
	own := new(ownClient)
	logins := loginlimit.New(logger)
	page := console.New(own.dial, logins)
	defer page.Close()
	http, err := startHTTP(ctx, f, p.Version, certificates, own.guardActions(page), logins, logger)
	if err != nil {
		return err
	}
	if http != nil {
		defer http.Close()
	}
	stopConsole, err := startConsole(ctx, f, own.guardActions(page), logger)
	if err != nil {
		return err
	}
	defer stopConsole()
	stopFirstUser, err := f.FirstUser.start(ctx, own, logger)
	if err != nil {
		return err
	}
	defer stopFirstUser()
	ctx, stopAPI, err := startAPI(ctx, f, certificates, own, logins, logger)
	if err != nil {
		return err
	}
	defer stopAPI()
	if !p.KeepGCPercent {
		debug.SetGCPercent(garbagePercent)
	}
	keepProcessorIdle()
	ballast := make([]byte, ballastBytes)
	defer runtime.KeepAlive(ballast)
	if err := durable.MkdirAll(f.Data); err != nil {
		return fmt.Errorf("--data %s: %w", f.Data, err)
	}
	if warning := openDataWarning(f.Data); warning != "" {
		logger.Warn(warning)
	}
	options := f.EngineOptions(logger)
	options.Internal.LoginLimit = logins
	options.Internal.Verify = p.Verify
	options.Internal.CheckReturn = func(ctx context.Context, site sites.Facts, epoch uint32) error {
		return standby.CheckReturn(ctx, f.Data, p.Dial, site, epoch)
	}
	options.LocalWithoutUsers = !f.admitsAnyone()
	r := &running{Process: p, started: f, certificates: certificates, http: http}
	defer p.retireEarlierSites(ctx, f.Data, own, logger)()
	if f.Cluster.enabled() {
		node.Broker = options
		err = r.runNode(ctx, node, own, page)
	} else {
		err = r.runAlone(ctx, options, own)
	}
	p.Log.Flush()
	if err == nil {
		logger.Info("stopped cleanly")
	}
	return err
}

// runAlone runs a single broker, and returns when it has ended.
func (r *running) runAlone(ctx context.Context, options broker.Options, own *ownClient) error {
	f, logger := r.started, r.Log.Logger
	var front atomic.Pointer[netserver.Server]
	options.Internal.FrontStats = func() []protocol.Stat {
		if s := front.Load(); s != nil {
			return append(s.Stats().Named(), certificateStats(r.certificates)...)
		}
		return nil // the server is not listening yet
	}
	engine, err := broker.Open(options)
	if err != nil {
		return err
	}
	ports := netserver.Options{
		Listen: f.Listen, Logger: logger, UnreadBytes: engine.Limits().UnreadBytes,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	}
	if f.TLS.Listen != "" {
		ports.TLSListen, ports.TLS = f.TLS.Listen, r.certificates.Config()
	}
	server, err := netserver.Listen(ports)
	if err != nil {
		return errors.Join(ListenError(cmp.Or(f.Listen, f.TLS.Listen), err), engine.Close())
	}
	front.Store(server)
	own.attach(engine)
	own.connectBy(func(_ context.Context, browser string) (net.Conn, error) {
		return server.Connect(cmp.Or(browser, "console"))
	})
	if r.http != nil {
		r.http.Attach(engine)
	}
	logger.Info("listening on "+describePorts(server.Addr(), server.TLSAddr()), "data", f.Data, "fsync", f.Fsync,
		"version", r.Version)
	notifySystemd(daemon.SdNotifyReady, logger)
	r.adjust = func(a broker.Adjustable) {
		engine.Adjust(a)
		server.SetUnreadBytes(engine.Limits().UnreadBytes)
	}
	return serve(ctx, watchedEngine{engine, r.http, own, reloadOnHangup(r)}, server, logger)
}

// notifySystemd reports the broker's state to systemd. It does nothing unless the broker runs in a unit of type notify.
func notifySystemd(state string, logger *slog.Logger) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		logger.Warn("systemd was not told the state of the broker", "state", state, "error", err)
	}
}

// watchedEngine is an engine that first stops reloads and detaches the HTTP ports when it is closed, so that nothing
// uses the closed engine.
type watchedEngine struct {
	*broker.Engine
	http          *httpserver.Server // nil without --http
	own           *ownClient
	stopReloading func()
}

func (e watchedEngine) Close() error {
	e.stopReloading()
	e.own.attach(nil)
	if e.http != nil {
		e.http.Detach()
	}
	return e.Engine.Close()
}

// retireEarlierSites runs the standby.Retirer of a data directory, until stop is called.
func (p *Process) retireEarlierSites(ctx context.Context, dir string, own *ownClient, logger *slog.Logger) (stop func()) {
	r := standby.Retirer{
		Dir: dir, Logger: logger, Dial: p.Dial,
		DialOwn: func(ctx context.Context) (net.Conn, error) { return own.open(ctx, "") },
		Site: func() (f sites.Facts, isOpen bool) {
			isOpen = own.ask(func(e *broker.Engine) bool {
				f = e.Site()
				return true
			})
			return f, isOpen
		},
	}
	ctx, cancel := context.WithCancel(ctx)
	var telling sync.WaitGroup
	telling.Go(func() { r.Run(ctx) })
	return func() {
		cancel()
		telling.Wait()
	}
}
