package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// waitFlags are the flags that "message wait" and "send --wait" share.
type waitFlags struct {
	group   string
	follow  bool
	maxWait time.Duration
}

func (f *waitFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringVar(&f.group, "group", "", "group in which to wait for the job (default: the only group that reads the topic)")
	flags.BoolVar(&f.follow, "follow", false, "print the job's live output to standard error while waiting")
	durationVar(flags, &f.maxWait, "max-wait", 0, "stop waiting after this time, and leave the job running (default: no limit)")
}

// outputLine is the JSON form of a chunk of live output.
type outputLine struct {
	Restarted    bool   `json:"restarted,omitempty"`
	Output       string `json:"output,omitempty"`
	OutputBase64 []byte `json:"output_base64,omitempty"`
	Cut          bool   `json:"cut,omitempty"`
}

func (a *app) messageWait() *cobra.Command {
	var f waitFlags
	var job client.JobRef
	c := &cobra.Command{
		Use:   "wait {ID | --topic T --unique-key K}",
		Short: "Wait until a job has ended, and print its result",
		Long: `Waits until a job has ended, and prints its result to standard output. The exit code is 0 only if the
job is done and its result was not discarded. Otherwise standard error says how the job ended. The
command waits through restarts of the broker. If the job cannot start because no group reads its
topic, or because the group is paused or has no workers, the command says so and keeps waiting.
Interrupting it does not cancel the job.

At a terminal, control characters other than newline and tab are escaped, as in \x1b; a pipe or a
file receives the bytes unchanged. With -o json, --follow prints one line for each part of the
output, and the last line describes the job's end.

A job is found by its unique key until it has finished and --unique-for has passed.`,
		Args: func(_ *cobra.Command, args []string) error { return parseJob(args, &job) },
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error { return a.waitFor(ctx, c, job, &f) }),
	}
	c.Flags().StringVar(&job.Topic, "topic", "", "topic of the job; required with --unique-key")
	c.Flags().StringVar(&job.UniqueKey, "unique-key", "", "unique key with which the message was sent")
	f.add(c)
	return c
}

// parseJob sets the id of a job from args, unless the flags have set its topic and its unique key.
func parseJob(args []string, job *client.JobRef) (err error) {
	switch byKey := job.UniqueKey != ""; {
	case len(args) > 1 || byKey == (len(args) > 0) || byKey && job.Topic == "":
		return usageError{errors.New("a job is found by its ID, or by --topic and --unique-key")}
	case byKey:
		return nil
	}
	if job.ID, err = client.ParseMessageID(args[0]); err == nil {
		return nil
	}
	if delayed, delayedErr := client.ParseDelayedID(args[0]); delayedErr == nil {
		job.Delayed = delayed
		return nil
	}
	return usageError{err}
}

// checkWait returns an error if a message that is about to be sent to topic could not be waited for.
func (a *app) checkWait(ctx context.Context, c *client.Client, topic, group string) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if err := plumbing.CheckWait(ctx, c, topic, group); err != nil {
		return fmt.Errorf("nothing was sent, because the job could not be waited for: %w", err)
	}
	return nil
}

// waitFor waits for a job and prints its result. It returns an error unless the job is done.
func (a *app) waitFor(ctx context.Context, c *client.Client, job client.JobRef, f *waitFlags) error {
	job.Group = f.group
	if f.maxWait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, f.maxWait)
		defer cancel()
	}
	var onChunk func(client.Chunk) error
	output := outputPrinter{app: a}
	if f.follow {
		onChunk = output.print
	}
	watching, stopWatching := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { watchHoldups(watching, c, job, output.note) })
	end, err := c.Follow(ctx, job, onChunk)
	stopWatching()
	watcher.Wait()
	if flushErr := output.finish(); err == nil {
		err = flushErr
	}
	switch {
	case f.maxWait > 0 && errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, client.ErrNotConnected):
		return fmt.Errorf("the job has not ended within %v (--max-wait)%s; it was not cancelled", f.maxWait, lastHoldup(ctx, c, job))
	case err != nil && !errors.Is(err, client.ErrResultLost):
		return err
	default:
		if err := a.printEnd(&end, err); err != nil {
			return err
		}
	}
	if err != nil || end.Ending == client.EndingDone {
		return err
	}
	return notDone(&end)
}

// lastHoldup returns a clause that says why a job has not started, or "". ctx may have ended.
func lastHoldup(ctx context.Context, c *client.Client, job client.JobRef) string {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 250*time.Millisecond)
	defer cancel()
	switch view, _ := clienthook.Of(c).PollJob(ctx, job, 0); {
	case view.HoldupText() != "":
		return ", because " + escaped(view.HoldupText())
	case summary.StepOf(&view) != "":
		return fmt.Sprintf(", because it is suspended in step %q", view.Progress)
	}
	return ""
}

// notDone returns the error for a job that has ended without being done.
func notDone(end *client.JobEnd) error {
	how := "was " + string(end.Ending)
	switch end.Ending {
	case client.EndingDead:
		how = "is dead"
	case client.EndingUnknown:
		return fmt.Errorf("the job %s has ended, but the broker no longer knows how", end.ID)
	}
	if end.Error == "" {
		return fmt.Errorf("the job %s %s", end.ID, how)
	}
	return fmt.Errorf("the job %s %s: %s", end.ID, how, end.Error)
}

// A wait first checks for a holdup after firstHoldupCheck, so that a quick job costs no further request.
const (
	firstHoldupCheck = time.Second
	holdupCheckEvery = 5 * time.Second
)

// watchHoldups reports each new reason why a job cannot start, until ctx ends. It leaves errors to the wait itself.
func watchHoldups(ctx context.Context, c *client.Client, job client.JobRef, note func(string)) {
	timer := time.NewTimer(firstHoldupCheck)
	defer timer.Stop()
	for reported := ""; ; timer.Reset(holdupCheckEvery) {
		select {
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		view, err := clienthook.Of(c).PollJob(ctx, job, 0)
		if err != nil {
			continue
		}
		job.ID, job.UniqueKey, job.Group = view.ID, "", view.Group // the topic may forget the key, or get another group
		text := view.HoldupText()
		if text != "" && text != reported {
			note("leasemq: still waiting, because " + escaped(text))
		}
		reported = text
	}
}

// printEnd prints the result of a job. lost is nil, or says why the result was discarded.
func (a *app) printEnd(end *client.JobEnd, lost error) error {
	if a.json() {
		return jsonTo(a.stdout, messagejson.EndOf(end, lost))
	}
	if end.OutputIncomplete {
		a.note("leasemq: the job's output is incomplete")
	}
	if end.Ending == client.EndingDone && !end.HasResult && lost == nil {
		a.note("the job is done, and has no result")
	}
	if !isTerminal(a.stdout) {
		_, err := a.stdout.Write(end.Result)
		return err
	}
	text := plaintext.EscapeLines(string(end.Result))
	if text != "" && text[len(text)-1] != '\n' {
		text += "\n"
	}
	_, err := io.WriteString(a.stdout, text)
	return err
}

// outputPrinter prints live output. It holds back the start of a UTF-8 character until the next chunk completes it.
type outputPrinter struct {
	app      *app
	mu       sync.Mutex // note is called on another goroutine than print
	partial  []byte
	openLine bool // the text on standard error does not end with a newline
}

func (p *outputPrinter) print(chunk client.Chunk) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if chunk.Restarted {
		p.partial = nil
	}
	data := append(p.partial, chunk.Data...)
	whole := messagejson.WholeCharacters(data)
	if chunk.Cut {
		whole = len(data)
	}
	p.partial = data[whole:]
	if err := p.write(data[:whole], chunk.Restarted); err != nil || !chunk.Cut {
		return err
	}
	if p.app.json() {
		return jsonTo(p.app.stdout, outputLine{Cut: true})
	}
	p.endLine()
	p.app.note("leasemq: the output is cut here, because the attempt has produced more than the broker keeps")
	return nil
}

// note prints text on a line of its own.
func (p *outputPrinter) note(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.endLine()
	p.app.note("%s", text)
}

func (p *outputPrinter) write(data []byte, restarted bool) (err error) {
	a := p.app
	switch {
	case len(data) == 0 && !restarted:
		return nil
	case a.json() && utf8.Valid(data):
		return jsonTo(a.stdout, outputLine{Restarted: restarted, Output: string(data)})
	case a.json():
		return jsonTo(a.stdout, outputLine{Restarted: restarted, OutputBase64: data})
	case restarted:
		p.endLine()
		a.note("leasemq: a new attempt has started, and its output follows")
	}
	if len(data) == 0 {
		return nil
	}
	p.openLine = data[len(data)-1] != '\n'
	if isTerminal(a.stderr) {
		data = []byte(plaintext.EscapeLines(string(data)))
	}
	_, err = a.stderr.Write(data)
	return err
}

// finish prints what was held back, and ends the last line.
func (p *outputPrinter) finish() error {
	err := p.write(p.partial, false)
	p.endLine()
	return err
}

func (p *outputPrinter) endLine() {
	if p.openLine {
		p.openLine = false
		p.app.note("")
	}
}
