package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/messagefile"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/internal/text/tracecontext"
)

// sendSummary is the result of a send command.
type sendSummary struct {
	Acknowledged uint64  `json:"acknowledged"`
	ID           string  `json:"id,omitempty"`    // if one message was sent
	Shard        string  `json:"shard,omitempty"` // of that message, with --shards
	Duplicates   uint64  `json:"duplicates"`      // acknowledged but not stored, because of a known unique key
	Failed       uint64  `json:"failed"`          // not stored
	Unknown      uint64  `json:"unknown"`         // may or may not have been stored
	Bytes        uint64  `json:"bytes"`           // the size of the acknowledged bodies
	Seconds      float64 `json:"seconds"`
	MessagesPerS float64 `json:"msgs_per_s"`
	NextLine     int     `json:"next_line,omitempty"` // the line at which to resume an interrupted send
}

// sentLater is the JSON line that is printed for each delayed message.
type sentLater struct {
	Delayed string `json:"delayed"` // the delayed ID
	Shard   string `json:"shard,omitempty"`
}

// sending is one run of the send command. mu guards what the callbacks of the producer change.
type sending struct {
	app     *app
	flags   *sendFlags
	target  *sendTarget
	encoder *client.Producer // checks messages before any is sent
	queue   *int
	seen    *messagefile.Seen    // owned by the reading goroutine until it ends
	text    bool                 // the message is on the command line
	trace   tracecontext.Context // the trace context from the environment

	checkOrder func() // warns once about a key that gives no order

	mu       sync.Mutex
	summary  sendSummary
	progress progress
	newTopic *firstUse // reported with the first answer
	firstErr error     // the error of the first message that was not acknowledged

	printErr error // the first failure to print a delayed ID
	stop     context.CancelCauseFunc

	duplicateLine int              // of the first duplicate
	duplicateOf   client.MessageID // the earlier message with its unique key

	job client.JobRef // the latest message that was acknowledged
}

var errNotAcknowledged = errors.New("a message was not acknowledged")

func (a *app) runSend(ctx context.Context, f *sendFlags, args []string) error {
	in, err := a.openInput(f, args)
	if err != nil {
		return err
	}
	defer in.close()
	target, err := a.dialSendTarget(ctx, f)
	if err != nil {
		return err
	}
	defer target.abort() // nothing may be sent after the summary
	trace := tracecontext.Parse(a.env.Get(tracecontext.ParentEnv), a.env.Get(tracecontext.StateEnv))
	c := target.advisor
	s := &sending{app: a, flags: f, trace: trace, target: target, encoder: c.Producer(f.producerOptions(a.timeout))}
	s.checkOrder = sync.OnceFunc(func() { a.warnIfOrdered(ctx, c, f.topic) })
	if f.queue >= 0 {
		s.queue = &f.queue
	}
	next, err := s.messages(ctx, in, args)
	if err != nil {
		return in.located(err)
	}
	if f.wait {
		if err := a.checkWait(ctx, c, f.topic, f.waiting.group); err != nil {
			return err
		}
	}
	s.newTopic = a.topicIfNew(ctx, c, f.topic, f.priority)
	began := time.Now()
	reading, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	s.stop = stop
	watching, endWatch := context.WithCancel(ctx)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer endWatch()
	watch.Go(func() { s.closeIfStalled(watching) })
	read := make(chan error, 1)
	go func() { read <- s.read(reading, next) }()
	var readErr error
	select {
	case readErr = <-read:
		defer func() { s.noteSeen(s.seen) }()
	case <-reading.Done(): // do not wait for the reader, which may be blocked on its input
		readErr = context.Cause(reading)
	}
	flushErr := s.flush(reading, a.timeout)
	if err := s.report(time.Since(began), errors.Join(readErr, flushErr)); err != nil || !f.wait {
		return in.located(err)
	}
	if s.summary.Acknowledged == 0 {
		return errors.New("the input has no message to wait for")
	}
	return a.waitFor(ctx, target.clients[s.job.Shard], s.job, &f.waiting)
}

// closeIfStalled aborts the unanswered sends if a broker keeps the connection but confirms nothing,
// as when a disk hangs. Silence alone does not show that, because a rate limit or a slow link can also delay a send.
// The broker must therefore fail to answer on a second connection too.
func (s *sending) closeIfStalled(ctx context.Context) {
	for {
		before, _ := s.countAnswers()
		select {
		case <-time.After(s.app.timeout):
		case <-ctx.Done():
			return
		}
		isSilent := func() bool {
			n, waiting := s.countAnswers()
			return waiting && n == before
		}
		isStalled := func(c *client.Client) bool { return s.probeTimesOut(ctx, c.Producer(client.ProducerOptions{}).Addr()) }
		if isSilent() && slices.ContainsFunc(slices.Collect(maps.Values(s.target.clients)), isStalled) && isSilent() {
			s.mu.Lock()
			s.app.note("leasemq: the broker has not answered within %s (--timeout); its log and /readyz may say why", s.app.timeout)
			s.mu.Unlock()
			s.target.abort()
			return
		}
	}
}

// countAnswers returns how many messages have a result, and whether any is not stored yet.
func (s *sending) countAnswers() (n uint64, waiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.summary.Acknowledged + s.summary.Failed + s.summary.Unknown, len(s.progress.open) > 0
}

// probeTimesOut reports whether the broker accepts a new connection, but does not answer a request on it.
func (s *sending) probeTimesOut(ctx context.Context, addr string) bool {
	c, err := s.app.dialAt(ctx, addr)
	if err != nil {
		return false // the producer's RetryFor covers a broker that cannot be reached
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, s.app.timeout)
	defer cancel()
	_, err = c.Peek(ctx, s.flags.topic, 0, math.MaxUint64, 1)
	return errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, client.ErrThrottled)
}

// nextMessage returns a message and its line, or io.EOF.
type nextMessage func() (*client.Message, int, error)

// messages returns a function that reads the messages to send. It first validates the whole input if that is a regular
// file.
func (s *sending) messages(ctx context.Context, in *sendInput, args []string) (nextMessage, error) {
	if len(args) > 0 && s.flags.format.value == "lines" {
		s.text = true
		s.noteFileName(args)
		return once(&client.Message{Body: []byte(strings.Join(args, " "))}), nil
	}
	o, input := s.flags.options(), in.stream
	if in.file != nil {
		var err error
		if o, err = s.check(ctx, in); err != nil {
			return nil, err
		}
		input = in.whole()
		// Leave the file's offset at the end, as if the file had been read once.
		if _, err := in.file.Seek(in.from+in.size, io.SeekStart); err != nil {
			return nil, err
		}
	}
	var r *messagefile.Reader
	return func() (m *client.Message, line int, err error) {
		if r == nil { // created on first use, because reading a pipe may block
			if r, err = messagefile.New(input, o); err != nil {
				return nil, 0, err
			}
			if in.file == nil {
				s.seen = &r.Seen
			}
		}
		return r.Next()
	}, nil
}

func once(m *client.Message) nextMessage {
	return func() (*client.Message, int, error) {
		if m == nil {
			return nil, 0, io.EOF
		}
		only := m
		m = nil
		return only, 1, nil
	}
}

// noteFileName warns if the text to send is the name of a file, because the user may have forgotten --file.
func (s *sending) noteFileName(args []string) {
	if info, err := os.Stat(args[0]); len(args) == 1 && err == nil && info.Mode().IsRegular() {
		s.app.note("leasemq: sending the text %q, not the file of that name: that would be --file %s", args[0], args[0])
	}
}

// read sends the messages from next until the input ends, an error occurs or ctx ends.
func (s *sending) read(ctx context.Context, next nextMessage) error {
	if s.flags.uniqueKey != "" || s.flags.wait {
		var err error
		if next, err = onlyOne(next); err != nil {
			return err
		}
	}
	for last := 0; ; {
		m, line, err := next()
		if err == io.EOF {
			if last > 0 && last < s.flags.fromLine {
				s.app.note("leasemq: --from-line %d: there is nothing to send, since the last message is on line %d", s.flags.fromLine, last)
			}
			return nil
		}
		last = line
		if err == nil && line >= s.flags.fromLine {
			err = s.send(ctx, m, line)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// onlyOne reads ahead and returns errSeveral if next has more than one message. Otherwise it returns a replacement for
// next.
func onlyOne(next nextMessage) (nextMessage, error) {
	m, _, err := next()
	if err == io.EOF {
		return once(nil), nil
	}
	if err != nil {
		return nil, err
	}
	m.Body = bytes.Clone(m.Body)
	if _, line, err := next(); err == nil {
		return nil, fmt.Errorf("line %d: %w", line, errSeveral)
	} else if err != io.EOF {
		return nil, err
	}
	return once(m), nil
}

// complete fills in from the flags and the environment the fields of m that the input did not set.
func (s *sending) complete(m *client.Message) {
	m.Topic, m.Queue = s.flags.topic, s.queue
	m.Tag = cmp.Or(m.Tag, s.flags.topicTag)
	if m.Key == "" {
		m.Key = s.flags.key
	}
	m.OrderKey = cmp.Or(m.OrderKey, s.flags.orderKey)
	if m.Key != "" && m.OrderKey == "" {
		s.checkOrder()
	}
	m.UniqueKey = cmp.Or(m.UniqueKey, s.flags.uniqueKey)
	m.Replace = m.Replace || s.flags.replace
	for _, p := range s.flags.properties {
		if !hasProperty(m.Properties, p.Name) {
			m.Properties = append(m.Properties, p)
		}
	}
	if !hasProperty(m.Properties, codec.PropertyPriority) {
		m.Priority = s.flags.priority
	}
	s.flags.when.applyTo(m)
	s.trace.AddTo(m)
}

func (s *sending) send(ctx context.Context, m *client.Message, line int) error {
	s.complete(m)
	if err := ctx.Err(); err != nil {
		return err
	}
	size := len(m.Body)
	s.mu.Lock()
	number := s.progress.begin(line)
	s.mu.Unlock()
	err := s.target.sends.SendAsync(ctx, m, func(r client.SendResult, err error) { s.answered(number, line, size, r, err) })
	if err != nil {
		return s.withLine(line, err)
	}
	return nil
}

// withLine adds the line of a message to its error, unless the input is a single message.
func (s *sending) withLine(line int, err error) error {
	if s.text || s.flags.format.value == "whole" {
		return err
	}
	return fmt.Errorf("line %d: %w", line, err)
}

// answered records the outcome of one message. The first failure stops the reading, because later messages would be
// stored out of order or not at all.
func (s *sending) answered(number, line, size int, r client.SendResult, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.app.noteFirstUse(s.newTopic, err)
	s.newTopic = nil
	switch {
	case err == nil:
		s.summary.Acknowledged++
		s.summary.ID, s.summary.Shard = "", ""
		if s.summary.Acknowledged == 1 {
			s.summary.ID, s.summary.Shard = r.ID.String(), r.Shard
		}
		if r.Duplicate {
			if s.summary.Duplicates++; s.summary.Duplicates == 1 {
				s.duplicateLine, s.duplicateOf = line, r.ID
			}
		}
		s.progress.stored(number)
		s.summary.Bytes += uint64(size)
		s.job = client.JobRef{Topic: s.flags.topic, ID: r.ID, Shard: r.Shard}
		if id, delayed := r.Delayed(); delayed && s.flags.wait { // standard output is for the result
			s.job.Delayed = id
		} else if delayed {
			if err := s.printDelayedID(id, r.Shard); err != nil && s.printErr == nil {
				s.printErr = fmt.Errorf("the IDs of delayed messages could not be printed; delay list shows them: %w",
					err)
				s.stop(s.printErr)
			}
		}
		return
	case errors.Is(err, client.ErrOutcomeUnknown):
		s.summary.Unknown++
	default:
		s.summary.Failed++
	}
	if s.firstErr == nil {
		s.firstErr = s.withLine(line, err)
		s.stop(errNotAcknowledged)
	}
}

// printDelayedID prints the ID of a delayed message without buffering, so that even a killed command has printed the
// IDs of all confirmed messages.
func (s *sending) printDelayedID(id client.DelayedID, shard string) error {
	if s.app.json() {
		return jsonTo(s.app.stdout, sentLater{id.String(), shard})
	}
	_, err := fmt.Fprintln(s.app.stdout, strings.TrimSpace(id.String()+" "+shard))
	return err
}

// flush waits for the answers to all sent messages. After a failure has cancelled reading, it waits at most for
// patience, because the broker may never come back.
func (s *sending) flush(reading context.Context, patience time.Duration) error {
	waiting, giveUp := context.WithCancel(context.WithoutCancel(reading))
	defer giveUp()
	flushed := make(chan error, 1)
	go func() {
		err := s.target.sends.Wait(waiting)
		if !errors.Is(err, context.Canceled) {
			err = nil // the callbacks have counted the failures
		}
		flushed <- err
	}()
	select {
	case err := <-flushed:
		return err
	case <-reading.Done():
	}
	late := time.AfterFunc(patience, giveUp)
	defer late.Stop()
	return <-flushed
}

// notStored returns an error that says how many messages were not acknowledged, and why the first one was not.
func (s *sending) notStored() error {
	failed, unknown := s.summary.Failed, s.summary.Unknown
	s.firstErr = withPriorityAdvice(s.firstErr, s.flags.topic)
	switch {
	case s.summary.Acknowledged == 0 && failed+unknown == 1: // usually the only message
		return s.firstErr
	case unknown == 0:
		return fmt.Errorf("%s not stored; the first: %w", countedAs(failed, "message was", "messages were"), s.firstErr)
	case failed == 0:
		return fmt.Errorf("of %s stored; the first: %w", countedAs(unknown, "message it is not known whether it was", "messages it is not known whether they were"), s.firstErr)
	}
	return fmt.Errorf("%s not stored, and of %d it is not known; the first: %w", countedAs(failed, "message was", "messages were"), unknown, s.firstErr)
}

func (s *sending) report(took time.Duration, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, sum := s.app, &s.summary
	sum.Seconds = timetext.Seconds(took)
	sum.MessagesPerS = float64(sum.Acknowledged) / max(sum.Seconds, 1e-9)
	switch {
	case sum.Acknowledged == 0 && (err != nil || s.firstErr != nil): // the error is enough
	case sum.ID != "" && sum.Duplicates == 1:
		a.note("not stored: a duplicate of message %s, which has the same unique key", sum.ID)
	case sum.Shard != "":
		a.note("sent 1 message to shard %s: %s", sum.Shard, sum.ID)
	case sum.ID != "":
		a.note("sent 1 message: %s", sum.ID)
	default:
		a.note("sent %s, %.1f MB, in %.2f s: %.0f messages/s", counted(sum.Acknowledged, "message"), float64(sum.Bytes)/1e6, sum.Seconds, sum.MessagesPerS)
		if sum.Duplicates > 0 {
			a.note("%s not stored because of a known unique key; the first is line %d, a duplicate of message %s",
				countedAs(sum.Duplicates, "of them was", "of them were"), s.duplicateLine, s.duplicateOf)
		}
	}
	if (err != nil || s.firstErr != nil) && sum.Acknowledged > 0 {
		next, ahead := s.progress.next()
		sum.NextLine = next
		twice := ""
		if ahead += int(sum.Unknown); ahead > 0 {
			twice = fmt.Sprintf("; up to %s stored already, and would be stored twice", countedAs(ahead, "message from there on is", "messages from there on are"))
		}
		a.note("to resume: --from-line %d%s", next, twice)
	}
	if a.json() {
		if err := jsonTo(a.stdout, sum); err != nil {
			return err
		}
	}
	if s.firstErr != nil {
		return s.notStored()
	}
	if s.printErr != nil && !errors.Is(err, s.printErr) { // it happened after the input had ended
		err = errors.Join(err, s.printErr)
	}
	return err
}

// progress tracks up to which line of the input all messages are stored. The broker's answers arrive in any order.
type progress struct {
	open    []sentLine // the sent messages, starting with the oldest one that is not stored
	first   int        // the sequence number of open[0]
	reached int        // the line of the newest message
}

type sentLine struct {
	line   int
	stored bool
}

// begin records that the message on a line is being sent, and returns its sequence number.
func (p *progress) begin(line int) int {
	p.open = append(p.open, sentLine{line: line})
	p.reached = line
	return p.first + len(p.open) - 1
}

// stored records that the message with a sequence number is stored.
func (p *progress) stored(number int) {
	p.open[number-p.first].stored = true
	n := 0
	for n < len(p.open) && p.open[n].stored {
		n++
	}
	p.open, p.first = p.open[n:], p.first+n
}

// next returns the line at which to resume, and how many messages after that line are already stored.
func (p *progress) next() (line, ahead int) {
	if len(p.open) == 0 {
		return p.reached + 1, 0
	}
	for _, m := range p.open {
		if m.stored {
			ahead++
		}
	}
	return p.open[0].line, ahead
}
