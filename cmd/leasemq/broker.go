package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/admin/backup"
	"github.com/leasemq/leasemq/internal/admin/madefile"
	"github.com/leasemq/leasemq/internal/cluster"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// stopTime bounds the shutdown after SIGTERM, regardless of the clients, provided that the disk keeps up.
	stopTime = 10 * time.Second
	// drainTime is the part of stopTime for sending pending answers. The rest is for broker.Engine.Close.
	drainTime = 5 * time.Second
	// failTime is how long a broker may spend sending answers after its store has failed.
	failTime = time.Second

	// smallestLog is the smallest segment size. A smaller --retention-hard-size probably lacks its unit.
	smallestLog = 64 << 10

	// lockWait is how long a starting broker waits for a killed predecessor to release its lock and ports.
	lockWait = 2 * time.Second

	// verifyEnv is the variable that enables the engine's self-checks. They are for tests, and are very slow.
	verifyEnv = "LEASEMQ_VERIFY"
)

func (a *app) brokerCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "broker",
		Short: "Run a broker",
		Long: `Runs a broker until it receives SIGTERM or SIGINT. It then shuts down gracefully: it answers waiting
pops, flushes the log and marks it as cleanly closed. A second signal, or kill -9, ends the broker
at once without losing anything that it has confirmed.

The broker logs to standard error. Clients can connect once it has logged "listening on ADDR".

With --node, --cluster and --cluster-secret-file, the broker is one node of a cluster. Clients can
then use the address of any node. At SIGTERM, a leader first transfers the leadership to another node.

Every flag can also be set in a configuration file, or in an environment variable such as
LEASEMQ_LOG_LEVEL; see 'leasemq config --help'. SIGHUP reloads the file.`,
		Args: noArguments,
	}
	c.RunE = a.does(func(ctx context.Context, _ []string) error {
		read := func(ctx context.Context) *brokerSettings {
			return a.readSettings(ctx, c.Flags(), a.configFile(c.Flags()))
		}
		s := read(ctx)
		if err := s.err(); err != nil {
			return err
		}
		if c.Flags().Changed("addr") && string(s.listen) != string(a.addr) {
			a.note("leasemq: listening on %s as --listen says; --addr %s is not used", s.listen, a.addr)
		}
		return a.runBroker(ctx, s, read)
	})
	new(brokerFlags).define(c.Flags())
	configFlag(c.Flags())
	c.AddCommand(a.brokerDrain(), a.brokerMove())
	return c
}

// runBroker runs a broker with the settings s until it stops. It calls read to reload the settings on SIGHUP.
func (a *app) runBroker(ctx context.Context, s *brokerSettings, read func(context.Context) *brokerSettings) error {
	f := &s.brokerFlags
	hangups := make(chan os.Signal, 1) // buffered, to keep a SIGHUP that arrives during startup
	signal.Notify(hangups, syscall.SIGHUP)
	lines := a.openLog(f)
	logger, flushLog := lines.logger, lines.flush
	defer flushLog()
	for _, said := range s.warnings(a.env) {
		logger.Warn(said)
	}
	if s.File != "" {
		logger.Info("configuration read", "file", s.File)
	}
	if f.profiles != "" {
		stop, err := serveProfiles(f.profiles, logger)
		if err != nil {
			return err
		}
		defer stop()
	}
	if err := refuseRootIn(f.data); err != nil {
		return err
	}
	if backup.Unfinished(f.data) {
		return fmt.Errorf("a restore to %s has not finished: run it again, or empty the directory", f.data)
	}
	// This is no mistake in the settings, so that "config check" works on a standby's machine before the take-over.
	if err := quorum.RefuseStandby(f.data); err != nil {
		return usageError{err}
	}
	if err := f.checkReach(ctx); err != nil {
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
	if f.cluster.enabled() {
		if node, err = f.cluster.nodeOptions(ctx, logger); err != nil {
			return err
		}
	}
	if err := awaitFreePorts(ctx, f.listen, f.tls.listen, hostPort(f.cluster.peerAddr())); err != nil {
		return err
	}
	own := new(ownClient)
	logins := loginlimit.New(logger)
	page := console.New(own.dial, logins)
	defer page.Close()
	http, err := startHTTP(ctx, f, certificates, own.guardActions(page), logins, logger)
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
	stopFirstUser, err := f.firstUser.start(ctx, own, logger)
	if err != nil {
		return err
	}
	defer stopFirstUser()
	ctx, stopAPI, err := startAPI(ctx, f, certificates, own, logins, logger)
	if err != nil {
		return err
	}
	defer stopAPI()
	if a.env.Get("GOGC") == "" {
		debug.SetGCPercent(garbagePercent)
	}
	keepProcessorIdle()
	ballast := make([]byte, ballastBytes)
	defer runtime.KeepAlive(ballast)
	if err := madefile.Write(f.data); err != nil {
		return fmt.Errorf("--data %s: %w", f.data, err)
	}
	if warning := openDataWarning(f.data); warning != "" {
		logger.Warn(warning)
	}
	options := f.engineOptions(logger)
	options.LoginLimit = logins
	options.Verify = a.env.Get(verifyEnv) == "1"
	options.LocalWithoutUsers = !f.admitsAnyone()
	r := &running{
		started: s, settings: s, read: read, hangups: hangups, lines: lines, certificates: certificates, http: http,
	}
	defer a.retireOldSite(ctx, f.data, own, logger)()
	if f.cluster.enabled() {
		node.Broker = options
		err = r.runNode(ctx, node, own, page)
	} else {
		err = r.runAlone(ctx, options, own)
	}
	flushLog()
	if err == nil {
		logger.Info("stopped cleanly")
	}
	return err
}

// engineOptions returns the options that follow from the settings alone.
func (f *brokerFlags) engineOptions(logger *slog.Logger) broker.Options {
	adjustable := f.adjustable()
	return broker.Options{
		Dir: f.data, IO: mmaplog.IOMode(f.io.value), Fsync: mmaplog.Policy(f.fsync.value),
		SegmentBytes: int64(f.segment), Logger: logger, LockWait: lockWait, Watermark: adjustable.Watermark,
		SnapshotBytes: adjustable.SnapshotBytes, Limits: adjustable.Limits, Retention: adjustable.Retention,
		AssumeOutbox: f.assumeOutbox, Shard: f.shard,
	}
}

// runAlone runs a single broker, and returns when it has ended.
func (r *running) runAlone(ctx context.Context, options broker.Options, own *ownClient) error {
	f, logger := &r.started.brokerFlags, r.lines.logger
	var front atomic.Pointer[netserver.Server]
	options.FrontStats = func() []protocol.Stat {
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
		Listen: string(f.listen), Logger: logger, UnreadBytes: engine.Limits().UnreadBytes,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	}
	if f.tls.listen != "" {
		ports.TLSListen, ports.TLS = string(f.tls.listen), r.certificates.Config()
	}
	server, err := netserver.Listen(ports)
	if err != nil {
		return errors.Join(cannotListen(string(cmp.Or(f.listen, f.tls.listen)), err), engine.Close())
	}
	front.Store(server)
	own.attach(engine)
	own.connectBy(func(_ context.Context, browser string) (net.Conn, error) {
		return server.Connect(cmp.Or(browser, "console"))
	})
	if r.http != nil {
		r.http.Attach(engine)
	}
	logger.Info("listening on "+describePorts(server.Addr(), server.TLSAddr()), "data", f.data, "fsync", f.fsync.value,
		"version", version())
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

// awaitFreePort checks that the broker can listen on addr, before the broker creates any files. It waits up to lockWait
// for a killed predecessor to release the port.
func awaitFreePort(ctx context.Context, addr string) error {
	l, err := listenWhenFree(ctx, addr)
	if err != nil {
		return err
	}
	return l.Close()
}

// listenWhenFree listens on addr. If the address is in use, it retries for up to lockWait.
func listenWhenFree(ctx context.Context, addr string) (net.Listener, error) {
	for began := time.Now(); ; {
		l, err := net.Listen("tcp", addr)
		if err == nil {
			return l, nil
		}
		if !errors.Is(err, syscall.EADDRINUSE) || time.Since(began) > lockWait {
			return nil, cannotListen(addr, err)
		}
		select {
		case <-time.After(redialEvery):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

func cannotListen(addr string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("%s is in use by another process, perhaps by a broker that runs already: %w", addr, err)
	}
	return fmt.Errorf("cannot listen on %s: %w", addr, err)
}

// store and front are the parts of the engine and of the network server that serve uses.
type store interface {
	Failed() <-chan struct{}
	Err() error
	Close() error
}

type front interface {
	Shutdown(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
}

// serve waits until ctx ends or the engine or the server fails, and then stops the broker. It returns nil after a
// graceful shutdown that ctx requested.
func serve(ctx context.Context, engine store, server front, logger *slog.Logger) error {
	select {
	case <-ctx.Done():
		return shutDownGracefully(engine, server, logger)
	case <-engine.Failed():
		return shutDownAfterFailure(engine, server)
	case <-server.Done():
		if engine.Err() != nil || errors.Is(server.Err(), netserver.ErrVoid) {
			return errors.Join(engine.Err(), server.Err()) // the engine's failure may have stopped the server
		}
		return errors.Join(server.Err(), shutDownGracefully(engine, server, logger))
	}
}

// shutDownGracefully gives the server drainTime to send pending answers. It then closes the engine, which flushes the
// log and marks it as cleanly closed.
func shutDownGracefully(engine store, server front, logger *slog.Logger) error {
	logger.Info("stopping")
	notifySystemd(daemon.SdNotifyStopping, logger)
	drained := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), drainTime)
		defer cancel()
		drained <- server.Shutdown(ctx)
	}()
	select {
	case err := <-drained:
		if err != nil {
			logger.Warn("some clients did not take their last answers in time", "waited", drainTime)
		}
	case <-engine.Failed():
		return shutDownAfterFailure(engine, server)
	}
	if err := engine.Close(); err != nil {
		return errors.Join(engine.Err(), fmt.Errorf("the broker stopped, but not cleanly: %w", err))
	}
	return nil
}

// shutDownAfterFailure stops a broker whose store has failed. The state in memory is invalid, so nothing more is
// written to disk. The server has failTime to tell clients that the outcome of their requests is unknown.
func shutDownAfterFailure(engine store, server front) error {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		ctx, cancel := context.WithTimeout(context.Background(), failTime)
		defer cancel()
		server.Shutdown(ctx)
	}()
	select {
	case <-ended:
	case <-time.After(2 * failTime): // a hung event loop must not keep the process alive
	}
	return engine.Err()
}

// ballastBytes is the size of an allocation that makes garbage collections rare. With a small live heap, the collector
// would run every few MiB and take CPU time from the event loops, which delays all clients on a small machine. The
// ballast sets a lower bound on the live heap. It is never touched, so it uses no physical memory. Unlike a larger
// GOGC, it does not multiply the memory of a broker with GiBs of leases.
const ballastBytes = 32 << 20

// garbagePercent is the broker's default GOGC. The live heap consists mostly of pages without pointers, which are cheap
// to collect. So 40 is as fast as Go's default of 100, and a broker with millions of messages needs a quarter less
// memory.
const garbagePercent = 40

// keepProcessorIdle lets a small machine run a third goroutine at once. The event loop and the log's writer mostly wait
// in system calls. If they occupy all of Go's processors, the runtime keeps waking a thread to take one back. A value
// that the operator has set, or that a CPU quota has lowered, stays in force.
func keepProcessorIdle() {
	if n := runtime.GOMAXPROCS(0); n < 3 && n == runtime.NumCPU() && os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(3)
	}
}
