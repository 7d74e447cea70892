// Command leasemq is the broker and everything to work with it from a shell.
//
// One file a command. Here are flags and printing; what a command does lies in the package that it is about.
package main

import (
	"context"
	"errors"
	"io"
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

// Exit codes. Scripts rely on them; exitHelp and the README say the same.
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
  times      2026-12-24T18:00:00Z; in local time 2026-12-24 18:00, 2026-12-24, or 18:00: the next one for a delay,
             the last one for what has happened, as in group reset; Unix time in
             seconds, or finer: from 100000000000 on it is milliseconds, from 1000 times that microseconds`

const exitHelp = `Exit codes:
  0  done
  1  an error; standard error says which
  2  the command line is wrong, or the configuration of a broker; also a value that the broker refuses
  3  the store failed. A broker ends so when what it has in memory may differ from what is on the disk: look
     at the disk, then start it again. From other commands: the broker said so
  4  outcome unknown: the connection was lost before the answer came, so what was asked for may have been
     done or not (a message that was sent may be stored or not)`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// run carries out one command line and returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	a := &app{stdin: stdin, stdout: stdout, stderr: stderr}
	root := a.rootCommand()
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
	if refused, ok := errors.AsType[*client.StatusError](err); ok && refused.Message == "" && refused.Reason == protocol.ReasonNone {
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
