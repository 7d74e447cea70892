package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// maxSessionLeases is how many leases a session may hold.
const maxSessionLeases = protocol.MaxReclaimReceipts

// skippedWait is how long the command waits for messages that it skipped because their leases had run out. The broker
// ends such a lease somewhat later than the client assumes, and makes the message ready a second after that.
const skippedWait = 5 * time.Second

type popFlags struct {
	topic, group     string
	max              int
	untilEmpty       bool
	noAck            bool
	create           bool
	invisible, await time.Duration
	tags             []string
	from             position
}

func (a *app) popCommand() *cobra.Command {
	var f popFlags
	c := &cobra.Command{
		Use:   "pop --topic T --group G",
		Short: "Pop messages, print them and ack them",
		Long: `Pops up to --max messages, prints each body followed by a newline, and acks the messages once the
output is written. If the write fails or the command is killed, the messages are delivered again.
--no-ack releases the messages after printing them. To read messages without consuming them, use
'leasemq peek'.

--until-empty stops when the broker has no message to deliver at once, or within --await. Messages
that are delayed, retrying, leased by another consumer, or held back by a pause or a limit stay in
the group. If leases expire because the output is read slowly, the command waits up to 5 s for those
messages to be delivered again. With --no-ack, the command stops after 4096 messages.

In a pipe, a message is acked when the reader has read it, not when the reader has processed it. If
the reader stops early, as head does, the unread messages are released at once and the exit code is
0. After the first thousand messages, up to one in a thousand may be delivered again even though the
reader has read it.

In the text output, a body that contains newlines looks like several messages. With -o json, each
line is a JSON object with all fields of one message; a body that is not UTF-8 is in body_base64. At
a terminal, control characters other than newline and tab are escaped, as in \x1b; a pipe or a file
receives the bytes unchanged.

The command creates a missing topic, and the first group of a topic, and reports this on standard
error. That group is provisional: after seven days without a consumer, it can lose its jobs in a
topic that another group also reads. The command reports such a loss. The group becomes an ordinary
one when a worker joins it, or with --create.

Any other new group needs --create, which makes an ordinary group. So do --tag and --from if the
group does not read the topic yet, because the skipped messages count as finished. An ordinary group
keeps its unfinished jobs, and so their disk space, until you delete it.`,
		Args: noArguments,
		RunE: a.does(func(ctx context.Context, _ []string) error { return a.runPop(ctx, &f) }),
	}
	flags := c.Flags()
	flags.StringVar(&f.topic, "topic", "", "topic to read")
	flags.StringVar(&f.group, "group", "", "group to consume as")
	flags.IntVar(&f.max, "max", 0, "maximum number of messages to pop (default 1, or no limit with --until-empty)")
	flags.BoolVar(&f.untilEmpty, "until-empty", false, "keep popping until no message is ready")
	flags.BoolVar(&f.noAck, "no-ack", false,
		"release the messages after printing them; each delivery still counts as an attempt")
	flags.BoolVar(&f.create, "create", false, "create the group as an ordinary one, or make a provisional group ordinary")
	durationVar(flags, &f.invisible, "invisible", 0, "length of the lease (default: the group's)")
	durationVar(flags, &f.await, "await", 0, "how long to wait for a message when none is ready")
	flags.StringSliceVar(&f.tags, "tag", nil,
		"pop only messages with one of these tags; the group's first pop sets the filter, and later pops must "+
			"include its tags")
	flags.Var(&f.from, "from",
		"where the group starts if it has not read the topic yet: earliest, latest or a time (default: the "+
			"group's rule)")
	flags.Lookup("from").DefValue = ""
	c.MarkFlagRequired("topic")
	c.MarkFlagRequired("group")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if err := checkTags(f.tags); err != nil { // only a warning, because a group may use such tags
			a.note("leasemq: %v, or no --tag for every message", err)
		}
		if f.from.offset() {
			return usageError{errors.New("--from: a group begins at a time, not at an offset")}
		}
		if !c.Flags().Changed("max") {
			if f.max = 1; f.untilEmpty {
				f.max = math.MaxInt
			}
		}
		if f.max < 1 {
			return usageError{fmt.Errorf("--max %d: at least 1", f.max)}
		}
		if f.noAck && f.max > maxSessionLeases {
			if c.Flags().Changed("max") {
				return usageError{fmt.Errorf("--max %d: at most %d with --no-ack", f.max, maxSessionLeases)}
			}
			f.max = maxSessionLeases
		}
		return nil
	}
	return c
}

// popping is one run of the pop command.
type popping struct {
	app     *app
	flags   *popFlags
	client  *client.Client
	session *client.Session
	out     io.Writer
	pipe    *pipePrinter   // nil with --no-ack, or if the output is not a pipe
	written []writtenBatch // batches written to the pipe and not yet freed
	ack     sentAck        // of the messages that were printed last
	text    bytes.Buffer   // output that is not written yet
	create  bool           // pops create the topic if it is missing

	terminal bool // out is a terminal, so control characters are escaped

	skippedDue time.Time // the messages that takePiped has skipped should be ready again by then

	printed    int
	unreadable int
	refused    int
	firstErr   error
}

func (a *app) runPop(ctx context.Context, f *popFlags) error {
	ctx, stop := a.notifyContext(ctx, syscall.SIGHUP) // release the leases if the terminal closes
	defer stop()
	// Without this, the client would repeat a refused log-in until --await is over.
	loggedIn, refuse := context.WithCancelCause(context.WithoutCancel(ctx))
	defer refuse(nil)
	defer context.AfterFunc(loggedIn, stop)()
	a.onLoginRefused = refuse
	c, err := a.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := a.register(ctx, c, f)
	if err != nil {
		return err
	}
	// Closing the session releases all unacked messages at once.
	defer func() {
		leaving, cancel := context.WithTimeout(loggedIn, a.timeout)
		defer cancel()
		s.Close(leaving)
	}()
	// Catch SIGPIPE, or a reader that closes the pipe would kill the process before it releases its messages.
	_, stopCatching := a.notifyContext(context.WithoutCancel(ctx), syscall.SIGPIPE)
	defer stopCatching()
	p := &popping{app: a, flags: f, client: c, session: s, out: a.stdout, terminal: isTerminal(a.stdout)}
	if fd, ok := pipeOf(a.stdout); ok && !f.noAck {
		p.pipe = &pipePrinter{out: a.stdout, fd: fd}
	}
	err = p.run(ctx)
	if errors.Is(err, syscall.EPIPE) {
		return nil // the reader wants no more messages
	}
	if err != nil && loggedIn.Err() != nil {
		return a.noBroker(context.Cause(loggedIn))
	}
	return err
}

func (p *popping) run(ctx context.Context) error {
	p.notePause(ctx)
	size := p.firstBatch()
	for left := p.flags.max; left > 0 && !p.readerGone(); {
		hadUnacked := p.hasUnacked()
		batch, err := p.pop(ctx, min(left, size))
		if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == client.StatusLimitExceeded && hadUnacked {
			// That pop did not wait, and the limit may end within --await.
			if err := p.ackLast(ctx); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return errors.Join(err, p.ackLast(ctx))
		}
		if err := p.endAck(ctx); err != nil {
			return err
		}
		if len(batch.Deliveries) == 0 {
			// That pop did not wait, and its counts may include the unacked messages. Ack those and pop again.
			if hadUnacked {
				if err := p.ackLast(ctx); err != nil {
					return err
				}
				continue
			}
			p.noteEmpty(ctx, batch)
			break
		}
		began := time.Now()
		taken, err := p.take(ctx, batch)
		if err != nil {
			return err
		}
		if left -= taken; left == 0 && p.flags.untilEmpty && p.flags.noAck && p.flags.max == maxSessionLeases {
			p.app.note("stopped after %d messages, which is the limit with --no-ack; more may be ready", maxSessionLeases)
		}
		size = nextBatch(size, time.Since(began))
	}
	if err := p.ackLast(ctx); err != nil {
		return err
	}
	switch {
	case p.refused > 0:
		return fmt.Errorf("%s printed, could not be acked, and may come again; the first: %w", countedAs(p.refused, "message was", "messages were"), p.firstErr)
	case p.unreadable > 0:
		return fmt.Errorf("%s could not be read and went back to the group; the first: %w", counted(p.unreadable, "message"), p.firstErr)
	}
	return nil
}

func (p *popping) readerGone() bool { return p.pipe != nil && p.pipe.closed }

// noteEmpty reports that no more messages can be popped, with the possible reasons, such as a pause, a rate limit, or
// blocked, delayed and leased messages.
func (p *popping) noteEmpty(ctx context.Context, last *client.Batch) {
	ready, delayed, retrying := "nothing more is ready", "", last.Waiting
	ctx, cancel := context.WithTimeout(ctx, p.app.timeout)
	defer cancel()
	// If this request fails, the note omits the details.
	if rows, err := p.client.Backlog(ctx, client.BacklogFilter{Topic: p.flags.topic, Group: p.flags.group}); err == nil && len(rows) == 1 {
		retrying = summary.Retrying(&rows[0]) // last.Waiting includes the jobs that are ready again
		count := countedAs(rows[0].Ready, "is", "are")
		if rows[0].Filtered && rows[0].Ready > 0 { // Ready includes excluded messages until a pop has skipped them
			count = "at most " + count
		}
		if pause := pauseOf(rows[0].Paused, rows[0].PauseLeft); pause != 0 {
			ready = fmt.Sprintf("%s, %s ready", pause.note(p.flags.group), count)
		} else if why := p.holdupNote(ctx, &rows[0]); why != "" {
			ready = fmt.Sprintf("%s, %s ready", why, count)
		} else if rows[0].Ready > 0 && !rows[0].Filtered && !p.flags.noAck {
			ready = count + " ready but not delivered (just sent, or waiting for a repair that the broker logs)"
		}
		if rows[0].Filtered && len(p.flags.tags) == 0 {
			ready += " of those that the group's tag filter lets through (leasemq group filter)"
		}
		if n := rows[0].ForKeys; n > 0 {
			delayed = fmt.Sprintf("; %d blocked by order keys: leasemq group keys %s", n, p.flags.group)
		}
		if n := rows[0].Suspended; n > 0 {
			delayed += fmt.Sprintf("; %d suspended: leasemq group suspended %s", n, p.flags.group)
		}
		if n := rows[0].Delayed; n > 0 {
			delayed += fmt.Sprintf("; %d delayed: leasemq delay list --topic %s", n, p.flags.topic)
		}
	}
	if _, left, err := p.app.drainStatus(ctx, p.client); err == nil && left > 0 {
		ready = "the broker is draining and delivers no messages (leasemq broker drain)"
	}
	if p.flags.noAck {
		p.app.note("%s released; %s", countedAs(p.printed, "message, which is", "messages, which are"), ready)
		return
	}
	p.app.note("%s; %s, %s leased, %s retrying%s", counted(p.printed, "message"), ready,
		countedAs(last.Leased, "is", "are"), countedAs(retrying, "is", "are"), delayed)
}

// holdupNote names the most decisive holdup of the ready jobs of a row, or returns "".
func (p *popping) holdupNote(ctx context.Context, row *client.Backlog) string {
	if row.Ready == 0 {
		return ""
	}
	for _, h := range summary.Holdups(row) {
		switch h.Cause {
		case "keys", "no_consumers": // noteEmpty counts blocked jobs itself, and this command is a consumer
		case "rate":
			return cmp.Or(p.rateNote(ctx), "held up by "+h.Name)
		case "max_in_flight":
			return "a queue has as many leases as the group's --max-in-flight allows"
		case "suspects":
			if row.Suspects > 0 {
				return "jobs that lost their worker twice must run alone in a consumer"
			}
		default:
			return "held up by " + h.Name
		}
	}
	return p.rateNote(ctx) // a rate may have gained room since the pop
}

// rateNote describes the group's rate. It returns "" if the group has no rate, or if the broker does not answer.
func (p *popping) rateNote(ctx context.Context) string {
	g, err := plumbing.ShowGroup(ctx, p.client, p.flags.group)
	if err != nil || g.Rules.MaxRate == 0 {
		return ""
	}
	return fmt.Sprintf("group %s starts at most %s per %s", p.flags.group, counted(g.Rules.MaxRate, "job"), spelled(uint64(g.Rules.RatePerMs)))
}

// notePause warns that the group is paused, if the command is about to wait for messages.
func (p *popping) notePause(ctx context.Context) {
	if p.flags.await <= 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.app.timeout)
	defer cancel()
	if mode, err := fetchGroupMode(ctx, p.client, p.flags.group); err == nil && mode.Pause != 0 {
		p.app.note("%s", mode.Pause.note(p.flags.group))
	}
}

// firstBatch returns the size of the first batch. It is 1 for a pipe, whose reader may be slow or want only a few
// messages; the other messages would then be leased needlessly or for too long.
func (p *popping) firstBatch() int {
	if p.pipe == nil {
		return protocol.MaxPopMessages
	}
	return 1
}

// nextBatch returns the size of the next batch, given the size of the last one and how long it took to print.
func nextBatch(size int, took time.Duration) int {
	const quick, slow = 500 * time.Millisecond, 2 * time.Second
	switch {
	case took < quick:
		return min(2*size, protocol.MaxPopMessages)
	case took > slow:
		return max(size/4, 1)
	}
	return size
}

// hasUnacked reports whether printed messages are in the pipe, or wait for the answer to their ack.
func (p *popping) hasUnacked() bool {
	return p.ack.pending != nil || p.pipe != nil && len(p.pipe.open) > 0
}

// pop returns the next batch. While printed messages are unacked, it does not wait.
func (p *popping) pop(ctx context.Context, most int) (*client.Batch, error) {
	once := func(await time.Duration) (*client.Batch, error) { return p.popOnce(ctx, most, await) }
	if p.hasUnacked() {
		return once(0)
	}
	batch, err := awaitMessages(p.flags.await, once)
	if err != nil || len(batch.Deliveries) > 0 || !p.flags.untilEmpty {
		return batch, err
	}
	// One empty answer does not prove that no message is ready. A pop that the client repeats after a lost connection
	// gets only the leases of the lost answer, and those may have expired.
	var await time.Duration
	if batch.Leased > 0 || batch.Waiting > 0 {
		await = max(time.Until(p.skippedDue), 0)
	}
	batch.Release()
	return awaitMessages(await, once)
}

// awaitMessages repeats pop until it returns a message or await has passed, because a single pop waits for only a few
// minutes.
func awaitMessages(await time.Duration, pop func(await time.Duration) (*client.Batch, error)) (*client.Batch, error) {
	for end := time.Now().Add(await); ; {
		batch, err := pop(max(time.Until(end), 0))
		if errors.Is(err, client.ErrDraining) && time.Until(end) > redialEvery { // wait for the broker to restart
			time.Sleep(redialEvery)
			continue
		}
		if err != nil || len(batch.Deliveries) > 0 || time.Until(end) < time.Millisecond {
			return batch, err
		}
		batch.Release()
	}
}

func (p *popping) popOnce(ctx context.Context, most int, await time.Duration) (*client.Batch, error) {
	ctx, cancel := context.WithTimeout(ctx, await+p.app.timeout)
	defer cancel()
	options := client.PopOptions{
		Topic: p.flags.topic, Max: most, Invisible: p.flags.invisible, Await: await, FilterTags: p.flags.tags, Create: p.create,
		Start: p.flags.from.start, StartAt: p.flags.from.time,
	}
	batch, err := p.session.Pop(ctx, options)
	if errors.Is(err, client.ErrTopicNotFound) && !p.create {
		topic := newTopic(ctx, p.client, p.flags.topic, p.flags.group)
		p.create, options.Create = true, true
		options.Await = 0 // the note comes at once, and the caller's next pop waits
		batch, err = p.session.Pop(ctx, options)
		p.app.noteFirstUse(topic, err)
	}
	return batch, err
}
