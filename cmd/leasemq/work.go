package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/internal/web/webport"
	"github.com/leasemq/leasemq/internal/work"
	"github.com/leasemq/leasemq/protocol"
)

const workHelp = `Runs a command for each message of a topic, and keeps the lease while the command runs.

The command reads the body from standard input. The variables LEASEMQ_JOB_ID, LEASEMQ_JOB_ATTEMPT,
LEASEMQ_JOB_TOKEN, LEASEMQ_JOB_KEY and LEASEMQ_JOB_CHECKPOINT describe the job. No part of a message is put into
a command line. The command's exit code decides the outcome:

  0      the job is done
  65     the job is rejected, and is dead at once
  75     the job is postponed by --postpone; no failure is counted
  other  the attempt failed; the end of standard error is stored

With --result stdout, the standard output of a job that is done is stored as its result, up to 256 KiB. 'send --wait'
and 'message wait' print it.

With --persistent, each process handles many messages, so it can load a model once. It reads JSON lines from
descriptor 3 and writes JSON lines to descriptor 4. Behind a launcher such as npm, it uses the Unix socket in
LEASEMQ_WORK_SOCKET instead. docs/reference/work-protocol.md describes the lines.

When a job is cancelled, times out or loses its lease, its process group gets SIGTERM and then SIGKILL. After a
cancellation or a timeout, a persistent process first finishes its other jobs, and gets no new ones meanwhile.

SIGTERM or SIGINT shuts the worker down gracefully. A second signal ends it and its processes at once. If a service
manager signals all processes, the jobs whose commands then exit are released, whatever the exit code, unless they
die of SIGKILL.

A worker that cannot reach the broker at its start waits for it, unless it has --until-empty and no --health. A
refused login or certificate ends it.

With --health, /readyz succeeds once all processes have started and registered with the broker, and until the
shutdown. /healthz succeeds while the worker runs. An outage of the broker changes neither.`

const guardCommandName = "work-guard"

func (a *app) workCommand() *cobra.Command {
	o := work.Options{Consumer: client.ConsumerOptions{Create: true}}
	profile := oneOf(protocol.NamesOfProfiles(protocol.Profiles)...)
	profile.value = protocol.WorkerProfile
	result := oneOf("none", "stdout")
	var health string
	c := &cobra.Command{
		Use:               "work --topic T --group G [flags] -- COMMAND [ARGUMENT...]",
		Short:             "Run a command for each message, as a worker in any language",
		Long:              workHelp,
		Example:           "  leasemq work --topic videos --group encode --workers 4 -- ./encode.sh",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault),
		PreRunE: func(c *cobra.Command, args []string) error {
			o.Consumer.NoWill = c.Flags().Changed("close-grace")
			o.Command, o.Consumer.Profile = args, profile.value
			o.StdoutIsResult = result.value == "stdout"
			o.ParseRules = workRulesParser(profile.value)
			if err := checkHealthAddr(health); err != nil {
				return err
			}
			return checkWork(&o)
		},
		RunE: a.does(func(ctx context.Context, _ []string) error { return a.runWork(ctx, o, health) }),
	}
	flags := c.Flags()
	flags.SetInterspersed(false) // flags after the command's name are the command's
	flags.StringVar(&o.Topic, "topic", "", "topic to consume; a persistent process may name its own")
	flags.StringVar(&o.Group, "group", "", "group to consume as; a persistent process may name its own")
	flags.IntVar(&o.Workers, "workers", 1, "number of processes that run at the same time")
	flags.BoolVar(&o.Persistent, "persistent", false, "keep the processes running, and exchange JSON lines with them")
	flags.Var(&result, "result", "what to store as the result of a job, without --persistent")
	flags.IntVar(&o.MaxJobs, "max-jobs", 0, "replace a persistent process after this many jobs (default: no limit)")
	flags.Var((*byteSize)(&o.MaxMemoryBytes), "max-memory",
		"replace a persistent process that has more resident memory than this after a job (default: no limit)")
	flags.StringVar(&health, "health", "",
		"`HOST:PORT` where /healthz and /readyz are served, such as :7655 for all interfaces (default: nowhere)")
	flags.BoolVar(&o.UntilEmpty, "until-empty", false, "exit when no job is ready, leased, blocked or retrying")
	flags.Var(&profile, "profile", "values for the rules of the group that nobody has set")
	flags.StringSliceVar(&o.Consumer.FilterTags, "tag", nil, "consume only messages with one of these tags")
	durationVar(flags, &o.Postpone, "postpone", 30*time.Second, "delay of a job whose command exits with 75")
	durationVar(flags, &o.Consumer.Invisible, "invisible", 0, "length of the first lease (default: the group's)")
	durationVar(flags, &o.Consumer.ProgressTimeout, "progress-timeout", 0,
		"fail an attempt that reports no progress for this long (default: no limit)")
	durationVar(flags, &o.Consumer.FinishWithin, "finish-within", 20*time.Second,
		"time that jobs get to finish during a graceful shutdown, before they are released")
	durationVar(flags, &o.KillAfter, "kill-after", 5*time.Second,
		"time between the steps that stop a job: the cancel line, SIGTERM and SIGKILL")
	durationVar(flags, &o.MaxKillWait, "max-kill-wait", 5*time.Minute,
		"time that a persistent process gets to finish its other jobs, if a job ignores its cancellation or timeout")
	durationVar(flags, &o.Consumer.CloseGrace, "close-grace", 0,
		"time from a closed connection until other workers get the jobs, at least 4s in a cluster; "+
			"0 waits for the session timeout (default: at once if the worker has died, and otherwise at the session timeout; "+
			"700ms without a will)")
	flags.BoolVar(&a.behindProxy, "behind-proxy", false,
		"stop jobs before their session times out if connections are refused, as behind a proxy or load balancer "+
			"(default: only if the worker notices a proxy)")
	return c
}

// checkWork validates the command line of work.
func checkWork(o *work.Options) error {
	switch {
	case len(o.Command) == 0:
		return errors.New("a command is required, as in: leasemq work --topic T --group G -- ./handle.sh")
	case !o.Persistent && (o.Topic == "" || o.Group == ""):
		return errors.New("--topic and --group are required, and must come before the command")
	case o.Workers < 1 || o.Workers > work.MaxConcurrency:
		return fmt.Errorf("--workers %d: the number must be between 1 and %d", o.Workers, work.MaxConcurrency)
	case o.MaxJobs < 0:
		return fmt.Errorf("--max-jobs %d: the number must not be negative", o.MaxJobs)
	case o.MaxMemoryBytes > 0 && o.MaxMemoryBytes < 1<<20:
		return fmt.Errorf("--max-memory %d: the size must be at least 1MiB; it needs a unit, as in 512MiB", o.MaxMemoryBytes)
	case !o.Persistent && (o.MaxJobs > 0 || o.MaxMemoryBytes > 0):
		return errors.New("--max-jobs and --max-memory need --persistent; without it, each job has a new process")
	case o.Persistent && o.StdoutIsResult:
		return errors.New("--result stdout needs one process per job; a persistent process puts its result into the done line")
	case o.KillAfter == 0:
		return errors.New("--kill-after: the time must be greater than 0")
	case o.Consumer.FinishWithin < time.Second: // the jobs of a process that has crashed need time to fail
		return errors.New("--finish-within: the time must be at least 1s")
	}
	return work.CheckCommand(o.Command[0])
}

func (a *app) runWork(ctx context.Context, o work.Options, healthAddr string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if !signal.Ignored(syscall.SIGHUP) { // a handler would undo nohup, also for the children
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	ignoreRepeatedSignal(ctx)
	// A closed log must not end the worker. Unlike an ignored signal, a handled one is not inherited by the children.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	defer a.startClientLog().Rest(logFlushTimeout)
	if healthAddr != "" {
		o.Health = work.NewHealth(ctx, o)
		stop, err := a.serveHealth(healthAddr, o.Health.Handler(), "/healthz and /readyz")
		if err != nil {
			return err
		}
		defer stop()
	}
	dial, waits := a.dial, !o.UntilEmpty || healthAddr != ""
	if waits {
		dial = a.dialThroughOutage
	}
	c, err := dial(ctx)
	if waits && errors.Is(err, context.Canceled) {
		return nil // the worker was shut down while it waited for the broker
	}
	if err != nil {
		return err
	}
	defer c.Close()
	o.Guard, o.Env = []string{self, guardCommandName}, a.connectionEnv()
	o.Stdout, o.Stderr, o.Logger = a.stdout, a.stderr, a.clientLog
	return work.Run(ctx, c, o)
}

// startClientLog sets a.clientLog to a log on standard error that never blocks. The caller must flush it.
func (a *app) startClientLog() *logline.Handler {
	var handler slog.Handler = slog.NewTextHandler(a.stderr, nil)
	if a.json() {
		handler = slog.NewJSONHandler(a.stderr, nil)
	}
	lines := logline.NewHandler(handler)
	a.clientLog = slog.New(lines)
	return lines
}

// repeatedSignalTime is how long after the first signal another one counts as a copy of it.
const repeatedSignalTime = 500 * time.Millisecond

// ignoreRepeatedSignal keeps a copy of the signal that ends ctx from ending the process. If a terminal or a service
// manager signals all processes, a parent such as npm or tini forwards its own signal too.
func ignoreRepeatedSignal(ctx context.Context) {
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, func() {
		time.Sleep(repeatedSignalTime)
		signal.Stop(ignored)
	})
}

// connectionEnv returns the connection flags as variables, so that a job can send to the broker that it came from.
func (a *app) connectionEnv() []string {
	env := []string{addrEnv + "=" + a.addr.String()}
	if a.user != "" {
		env = append(env, userEnv+"="+a.user)
	}
	for name, variable := range secureEnv {
		if a.flags.Changed(name) {
			env = append(env, variable+"="+a.flags.Lookup(name).Value.String())
		}
	}
	return env
}

// workGuardCommand is the process that kills the children of a killed worker. Only work starts it.
func (a *app) workGuardCommand() *cobra.Command {
	return &cobra.Command{
		Use:              guardCommandName,
		Short:            "Kill the processes of a worker when the worker dies",
		Hidden:           true,
		Args:             noArguments,
		PersistentPreRun: func(*cobra.Command, []string) {}, // a wrong address in the environment must not end it
		Run:              func(*cobra.Command, []string) { work.RunGuard(a.stdin, a.stdout) },
	}
}

// workRulesParser returns the parser for the group rules that a persistent process states. It applies defaultProfile
// unless the process names a profile.
func workRulesParser(defaultProfile string) work.ParseRules {
	return func(values map[string]string) (stated protocol.GroupRules, err error) {
		flags := pflag.NewFlagSet("rules", pflag.ContinueOnError)
		rules, heartbeats, profile := newRuleFlags(flags), newHeartbeatsFlag(flags), newProfileFlag(flags)
		if err := profile.Set(defaultProfile); err != nil {
			return stated, err
		}
		var names []string
		flags.VisitAll(func(f *pflag.Flag) {
			if x, isRule := f.Value.(*ruleFlag); !isRule || x.rule.MayBeStated() {
				names = append(names, f.Name)
			}
		})
		for _, name := range slices.Sorted(maps.Keys(values)) {
			if !slices.Contains(names, name) {
				err := fmt.Errorf("%.40q is not a rule that a worker can state", name)
				if near, ok := nearest.Of(name, names); ok {
					err = fmt.Errorf("%w; did you mean %s?", err, near)
				}
				return stated, err
			}
			if err := flags.Lookup(name).Value.Set(values[name]); err != nil {
				return stated, fmt.Errorf("invalid value %.40q for the rule %s: %w", values[name], name, err)
			}
			// The broker would read this 0 as "use the default".
			if f, ok := flags.Lookup(name).Value.(*ruleFlag); ok && f.value == 0 && f.rule.Default != 0 {
				return stated, fmt.Errorf("the rule %s cannot be 0", name)
			}
		}
		stated = heartbeats.complete(rules.rules())
		all := profile.complete(stated)
		return stated, cmp.Or(all.Validate(), all.CheckPeriods(), stated.CheckBudgetPeriods())
	}
}

const (
	maxProbeConnections = 64
	probeTimeout        = 10 * time.Second
	outageRedialEvery   = time.Second
)

func checkHealthAddr(addr string) error {
	if _, _, err := net.SplitHostPort(addr); addr != "" && err != nil {
		return fmt.Errorf("--health %s: the address must be HOST:PORT or :PORT", addr)
	}
	return nil
}

// serveHealth serves the port of the flag --health until stop is called. paths names the handler's paths for the log.
func (a *app) serveHealth(addr string, handler http.Handler, paths string) (stop func() error, err error) {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("--health %s: %w", addr, err)
	}
	connections := webport.Limit(listener, webport.Limits{Total: maxProbeConnections}, a.clientLog)
	server := &http.Server{
		Handler: handler, ErrorLog: webport.ErrorLog(a.clientLog), ConnState: connections.Track,
		ReadTimeout: probeTimeout, WriteTimeout: probeTimeout, MaxHeaderBytes: 16 << 10,
	}
	go server.Serve(connections)
	a.clientLog.Info("serving "+paths, "address", listener.Addr().String())
	return server.Close, nil
}

// dialThroughOutage connects to the broker, however long it is unreachable. It returns an error that waiting cannot fix,
// such as a refused login, or the error of ctx.
func (a *app) dialThroughOutage(ctx context.Context) (*client.Client, error) {
	return throughOutage(ctx, a, a.dial)
}

func throughOutage[T any](ctx context.Context, a *app, dial func(context.Context) (*T, error)) (*T, error) {
	for {
		c, err := dial(ctx)
		if err == nil || ctx.Err() == nil && !isOutage(err) {
			return c, err
		}
		if ctx.Err() == nil {
			a.clientLog.Warn("waiting for the broker", "error", err)
		}
		select {
		case <-time.After(outageRedialEvery):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// isOutage reports whether a failed connection may succeed later with the same settings.
func isOutage(err error) bool {
	if _, insecure := errors.AsType[*client.TLSError](err); insecure {
		return false
	}
	_, network := errors.AsType[*net.OpError](err)
	return network || mayBeStarting(err) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}
