package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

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
