// Command leasemq is the broker and everything to work with it from a shell.
//
// One file a command. Here are flags and printing; what a command does lies in the package that it is about.
package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// Exit codes. Scripts rely on them; exitHelp documents them.
const (
	exitOK             = 0
	exitError          = 1
	exitUsage          = 2
	exitStoreFailed    = 3
	exitOutcomeUnknown = 4
)

const valuesHelp = `Values:
  durations  500ms, 90s, 5min, 2h30m, 7d
  sizes      1048576, 64KB, 256MiB, 1.5G; 1 KB is 1,024 bytes
  times      2026-12-24T18:00:00Z, 2026-12-24 18:00, 2026-12-24 or 18:00. Times are local unless a
             zone follows, such as UTC, +01:00 or Europe/Berlin. Relative times are now, 2h ago and
             in 2h. A bare 18:00 or 2h means the future for a delay, and the past elsewhere, as in
             group reset. A number is Unix time: in seconds, in milliseconds from 100000000000 on,
             and in microseconds from 1000 times that.`

const exitHelp = `Exit codes:
  0  done
  1  an error; standard error says which
  2  the command line is wrong, the configuration is wrong, or the broker refuses a value
  3  the store failed. A broker exits with 3 when its memory may differ from its disk: check the
     disk, then restart the broker. Other commands exit with 3 when the broker reports this.
  4  outcome unknown: the connection was lost before the answer came, so the request may or may not
     have taken effect. For example, a message may or may not have been stored.`

func main() {
	signalled, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	ctx, cancel := context.WithCancelCause(context.Background())
	context.AfterFunc(signalled, func() {
		stop() // before the command reacts, so that a second signal from then on ends the process at once
		cancel(context.Cause(signalled))
	})
	a := &app{stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr, env: os.Environ(), notifyContext: signal.NotifyContext}
	os.Exit(a.run(ctx, os.Args[1:]))
}

// run carries out one command line and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	root := a.rootCommand()
	if asksForCompletion(args) {
		a.addCompletion(root)
	}
	root.SetArgs(args)
	command, err := root.ExecuteContextC(ctx)
	code := a.explain(ctx, command, err)
	if a.endLog != nil {
		a.endLog()
	}
	return code
}

// explain says why a command ended with err, and returns the exit code.
func (a *app) explain(ctx context.Context, command *cobra.Command, err error) int {
	if err == nil {
		return exitOK
	}
	if !a.began || isUsage(command, err) {
		a.note("leasemq: %s\nSee '%s --help'.", inWords(err), command.CommandPath())
		return exitUsage
	}
	said := inWords(err)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		if said = "interrupted: " + said; strings.HasSuffix(said, context.Canceled.Error()) { // and only says what was under way
			said = "interrupted"
		}
	}
	a.note("leasemq: %s", said)
	code := exitCode(err)
	if code == exitStoreFailed && command.Name() == "broker" {
		// The error may be long, a stack for example; this is to be the last line.
		a.note("leasemq: the store failed and the broker has ended: look at the disk, then start it again")
	}
	return code
}

// isUsage tells whether what was typed is the cause of err. What the broker or the client refuses as invalid stood on
// the command line, but for send: there it may as well be in the input.
func isUsage(command *cobra.Command, err error) bool {
	var usage usageError
	return errors.As(err, &usage) || errors.Is(err, client.ErrInvalid) && (command.Name() != "send" || command.Flags().Changed("queue"))
}

// inWords is err without the program's name, and with the protocol's advice where the broker named a status and said no more.
func inWords(err error) string {
	text := strings.TrimPrefix(err.Error(), "leasemq: ")
	refused, ok := errors.AsType[*client.StatusError](err)
	if !ok {
		return text
	}
	switch refused.Status {
	case protocol.TopicNotFound, protocol.GroupNotFound, protocol.NotAllowed:
		// Many commands look something up first. The name of that request means nothing to the user.
		status := refused.Status.String()
		op := refused.Op.String() + ": "
		text = strings.NewReplacer("leasemq: "+op+status, status, op+status, status).Replace(text)
	}
	if refused.Message == "" && refused.Reason == protocol.ReasonNone {
		text += ": " + strings.TrimSuffix(refused.Status.Advice(), ".")
	}
	return text + notAllowed(err)
}

// exitCode is the code for an error of a command that has begun.
func exitCode(err error) int {
	switch {
	case errors.Is(err, client.ErrOutcomeUnknown):
		return exitOutcomeUnknown
	case errors.Is(err, broker.ErrStoreFailed), errors.Is(err, client.ErrStoreFailed),
		errors.Is(err, netserver.ErrVoid):
		return exitStoreFailed
	}
	return exitError
}
