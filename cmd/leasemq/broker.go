package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/server"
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
		if c.Flags().Changed("addr") && s.Listen != string(a.addr) {
			a.note("leasemq: listening on %s as --listen says; --addr %s is not used", s.Listen, a.addr)
		}
		return a.runBroker(ctx, s, read)
	})
	defineBrokerFlags(c.Flags(), new(server.Config))
	configFlag(c.Flags())
	c.AddCommand(a.brokerDrain(), a.brokerMove(), a.brokerForgetSite())
	return c
}

// verifyEnv is the variable that enables the engine's self-checks. They are for tests, and are very slow.
const verifyEnv = "LEASEMQ_VERIFY"

// runBroker runs a broker with the settings s until it stops. It calls read to reload the settings on SIGHUP.
func (a *app) runBroker(ctx context.Context, s *brokerSettings, read func(context.Context) *brokerSettings) error {
	hangups := make(chan os.Signal, 1) // buffered, to keep a SIGHUP that arrives during startup
	signal.Notify(hangups, syscall.SIGHUP)
	log := a.openLog(s.LogLevel, s.LogFormat)
	defer log.Flush()
	for _, said := range s.warnings(a.env) {
		log.Warn(said)
	}
	if s.File != "" {
		log.Info("configuration read", "file", s.File)
	}
	reloader := settingsReloader{started: s, current: s, read: read, log: log.Logger}
	return server.Run(ctx, &s.Config, server.Process{
		Log: log, Version: version(), Dial: a.dialTCP, Hangups: hangups, Reload: reloader.reload,
		Verify: a.env.Get(verifyEnv) == "1", KeepGCPercent: a.env.Get("GOGC") != "",
	})
}

// logFlushTimeout is how long an exiting command waits for the reader of its log to take the last lines.
const logFlushTimeout = time.Second

// openLog returns the log of a broker or a standby. It also replaces a.stderr with a writer that never blocks, and keeps
// a closed pipe or terminal from ending the process.
func (a *app) openLog(level, format string) *server.Log {
	// Subscribing to these signals disables their default action, which ends the process.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
	log := server.NewLog(a.stderr, level, format)
	a.stderr = log.Output
	a.endLog = func() { log.Output.Rest(logFlushTimeout) }
	return log
}
