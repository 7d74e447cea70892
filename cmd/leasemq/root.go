package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/config/settings"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// app is what all commands share: the global flags, and what a command takes from its process.
type app struct {
	noteMu sync.Mutex // send writes notes from two goroutines

	addr    addrList
	output  choice
	timeout time.Duration
	secure  secureFlags
	flags   *pflag.FlagSet // the flags of the running command

	user                 string         // the value of --user
	typedPassword        string         // the password typed at the terminal
	warnedOfPasswordFile bool           // the warning about a readable password file was printed
	terminal             *term.Terminal // reads passwords; nil until the first prompt

	stdin          io.Reader
	stdout, stderr io.Writer
	env            settings.Environment
	dialer         func(ctx context.Context, addr string) (net.Conn, error) // connects to brokers; nil means TCP

	// notifyContext is signal.NotifyContext, unless the command shares its process with others.
	notifyContext func(context.Context, ...os.Signal) (context.Context, context.CancelFunc)

	endLog func() // flushes the broker's log to standard error; nil for other commands

	clientLog *slog.Logger // receives the log of connections; nil discards it

	onLoginRefused func(error) // see client.Options

	command string // the running command, such as "leasemq lease release"

	began bool // the command's action has started; any earlier error is a usage error
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "leasemq",
		Short: "A message broker whose unit of consumption is a lease",
		Long: "leasemq is a message broker. Consumers pop messages under leases, and then ack, extend or " +
			"release them.\n\n" +
			valuesHelp + "\n\n" + exitHelp,
		Version:       version(),
		Args:          onlyCommands,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          needsSubcommand,
	}
	root.SetFlagErrorFunc(flagError)
	root.PersistentPreRunE = func(c *cobra.Command, _ []string) (err error) {
		a.command = c.CommandPath()
		if a.addr, err = a.brokerAddr(c.Flags()); err != nil {
			return err
		}
		if c.Flags().Changed("addr") && worksOnFiles(c) {
			a.note("leasemq: --addr is not used: '%s' works on files", c.CommandPath())
		}
		a.flags = c.Flags()
		if err := refuseSecure(c); err != nil {
			return err
		}
		return checkFlags(c)
	}
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	root.SetVersionTemplate(versionNow().String() + "\n")
	a.output = oneOf("text", "json")
	flags := root.PersistentFlags()
	a.addr = defaultAddr
	flags.Var(&a.addr, "addr", "address of the broker, or of a cluster's nodes separated by commas; overrides "+addrEnv)
	flags.StringVar(&a.user, "user", "", "user `NAME` to log in as, if the broker has users; overrides "+userEnv)
	a.secure.define(flags)
	flags.VarP(&a.output, "output", "o", "output format")
	durationVar(flags, &a.timeout, "timeout", 10*time.Second, "how long to wait for a connection and for each answer")
	root.AddCommand(
		a.brokerCommand(), a.configCommand(), a.topicCommand(), a.groupCommand(), a.sendCommand(), a.popCommand(), a.peekCommand(), a.messageCommand(), a.delayCommand(), retryCommand(a), a.dlqCommand(), a.leaseCommand(), a.sessionCommand(), a.userCommand(), a.actionsCommand(),
		a.certCommand(), a.statsCommand(), a.topCommand(), a.backupCommand(), a.restoreCommand(), a.logCommand(), a.benchCommand(), a.demoCommand(), a.demoWorkerCommand(), a.versionCommand(),
		a.applyCommand(), a.exportCommand(), scheduleCommand(a), taskCommand(a),
		a.healthCommand(), a.manCommand(), a.workCommand(), a.workGuardCommand(), a.clusterCommand(),
		a.outboxCommand(),
	)
	strictDefaults(root)
	return root
}

// needsSubcommand is the action of a command that only has subcommands. It prints the help and returns a usage error.
func needsSubcommand(c *cobra.Command, _ []string) error {
	if err := c.Help(); err != nil {
		return err
	}
	return usageError{fmt.Errorf("'%s' needs a command", c.CommandPath())}
}

// does adapts f to cobra's RunE, and records that the command line was accepted.
func (a *app) does(f func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		a.began = true
		return f(c.Context(), args)
	}
}

// whileRead wraps an action that must clean up before it exits. If the terminal closes or the output's reader exits,
// f's context is cancelled instead of the process being killed by SIGHUP or SIGPIPE.
func (a *app) whileRead(f func(ctx context.Context, args []string) error) func(context.Context, []string) error {
	return func(ctx context.Context, args []string) error {
		read, stop := a.notifyContext(ctx, syscall.SIGPIPE, syscall.SIGHUP)
		defer stop()
		err := f(read, args)
		if err != nil && read.Err() != nil && ctx.Err() == nil {
			return errUnread
		}
		return err
	}
}

var errUnread = errors.New("interrupted: the output was closed")

// asks is like connects, but limits all of f to --timeout. It suits commands that make a few quick requests.
func (a *app) asks(f func(ctx context.Context, c *client.Client, args []string) error) func(*cobra.Command, []string) error {
	return a.connects(func(ctx context.Context, c *client.Client, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return f(ctx, c, args)
	})
}

// connects is like does, but passes f a connected client and closes it afterwards. f has no time limit. An error about
// an unknown name gets a suggestion for a similar one.
func (a *app) connects(f func(ctx context.Context, c *client.Client, args []string) error) func(*cobra.Command, []string) error {
	return func(command *cobra.Command, args []string) error {
		return a.does(func(ctx context.Context, args []string) error {
			c, err := a.dial(ctx)
			if err != nil {
				return err
			}
			defer c.Close()
			return a.withNearest(ctx, c, command, args, f(ctx, c, args))
		})(command, args)
	}
}

func (a *app) json() bool { return a.output.value == "json" }

// print writes v as JSON with -o json. Otherwise it calls text with a writer that aligns tab-separated columns.
func (a *app) print(v any, text func(w io.Writer)) error {
	if a.json() {
		return jsonTo(a.stdout, v)
	}
	w := tabwriter.NewWriter(a.stdout, 0, 0, 2, ' ', 0)
	text(plaintext.Writer{To: w}) // cells still need escaped(), which also covers tabs and newlines
	return w.Flush()
}

// jsonTo writes v as one line of JSON.
func jsonTo(w io.Writer, v any) error {
	line, err := plaintext.JSONLine(v)
	if err == nil {
		_, err = w.Write(line)
	}
	return err
}

// note prints a line to standard error, with control characters escaped.
func (a *app) note(format string, args ...any) {
	a.noteMu.Lock()
	defer a.noteMu.Unlock()
	fmt.Fprintf(plaintext.Writer{To: a.stderr}, format+"\n", args...) // errors quote files and other clients
}
