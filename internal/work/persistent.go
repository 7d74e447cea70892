package work

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// child is the conversation with one persistent process.
//
// One goroutine writes the outbox to the process, so a process that does not read blocks no handler. Another goroutine
// reads its reports and passes each to the handler of the job. A handler returns only when the process has reported an
// outcome or is gone, so the consumer never starts more jobs than the process has asked for.
type child struct {
	*process
	runner        *runner
	stopConsumers func()
	ready         chan *readiness // receives the ready line
	queued        chan struct{}   // signals that the outbox has lines
	stopped       chan struct{}   // closed after the stop line is queued
	checkingBody  chan struct{}   // full while a handler checks a large body

	retiring   chan struct{} // closed when the process is to get no more jobs
	retireOnce sync.Once
	memory     memoryGauge

	isReady       bool        // used only by the reading goroutine
	isSyncing     atomic.Bool // a sync line has no reply yet
	stoppedForJob atomic.Bool // the process was terminated to stop one of its jobs

	mu      sync.Mutex
	jobs    map[uint64]*job // those without an outcome
	lastJob uint64
	outbox  outbox
	replies int  // checkpoints, bookings and step requests since the outbox was last emptied
	worked  bool // the process has reported an outcome

	consumers  []*client.Consumer
	numOverdue int // see stopjob.go

	// gone is closed when the process has exited and all of its reports are handled. The fields below are final by then.
	gone        chan struct{}
	readBytes   int64 // how much of its input the process has read
	severalJobs bool  // more than one job can have caused its exit
	end         error // why it exited
}

// job is a message that a child works on.
type job struct {
	lease    *lease
	offset   int64        // of its line in the stream to the process; it is final when the child is gone
	reports  chan *report // checkpoints, and then the outcome
	stack    *report      // the last stack line; it is final when the child is gone
	bookings jobBookings
	// batchContinues says that the job was cancelled, but shares a call with jobs that were not.
	batchContinues atomic.Bool

	// Guarded by child.mu.
	hasCancelLine         bool
	isOverdue             bool
	timedOutBehindOverdue bool // another job was overdue at its timeout, and may have kept it from running
}

// notWritten is the offset of a job whose line is still in the outbox.
const notWritten = math.MaxInt64

func newChild(r *runner, p *process, stopConsumers func()) *child {
	c := &child{
		process: p, runner: r, stopConsumers: stopConsumers, jobs: map[uint64]*job{},
		ready: make(chan *readiness, 1), queued: make(chan struct{}, 1), checkingBody: make(chan struct{}, 1),
		stopped: make(chan struct{}), gone: make(chan struct{}),
		retiring: make(chan struct{}), memory: memoryGauge{group: p.pid()},
	}
	go c.converse()
	return c
}

// converse runs the conversation until the process has exited.
func (c *child) converse() {
	t := c.awaitTransport()
	var written, lastLine int64
	var writer sync.WaitGroup
	writer.Go(func() { written, lastLine = c.writeOutbox(t) })
	broken := readReports(t, c.dispatch)
	c.stopConsumers()
	// After the stop line, the process may close its end early, and stop watches the time.
	if broken == nil && !closedWithin(c.exited, c.killAfter) && !c.signalled.Load() && !isClosed(c.stopped) {
		broken = errors.New("the command closed descriptor 4 or its socket without exiting")
	}
	if broken != nil {
		c.terminate()
	}
	<-c.exited
	if c.end = broken; broken == nil {
		c.end = errors.New(c.exitText())
	}
	if !c.isReady && lacksDescriptorsPattern.Match(c.stderr.kept) {
		c.end = fmt.Errorf("%w; %s", c.end, launcherHint)
	}
	writer.Wait()
	var exact bool
	c.readBytes, exact = t.bytesRead(written, lastLine)
	c.severalJobs = c.hadSeveralJobs(exact)
	t.close()
	c.close()
	close(c.gone)
}

// lacksDescriptorsPattern matches the errors of a program that uses descriptors which it has not inherited.
var lacksDescriptorsPattern = regexp.MustCompile(`EBADF|EINVAL|ERR_INVALID_FD_TYPE|Bad file descriptor`)

const launcherHint = "launchers such as npm do not pass descriptors 3 and 4 on, so a program behind one must connect " +
	"to the socket in " + socketEnv

// send queues a controlLine, a stepReply or a bookedLine.
func (c *child) send(l any) {
	line := encodeLine(l)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outbox.text = append(c.outbox.text, line...)
	c.wakeWriter()
}

func (c *child) wakeWriter() {
	select {
	case c.queued <- struct{}{}:
	default:
	}
}

// writeOutbox writes queued lines until the process exits or is stopped. It returns the number of bytes written, and
// the offset of the last line among them.
func (c *child) writeOutbox(t transport) (written, lastLine int64) {
	defer t.closeInput()
	var lines outbox
	out := lineCounter{to: t}
	for last := false; !last; {
		select {
		case <-c.queued:
		case <-c.stopped:
			last = true
		case <-c.exited:
			return out.written, out.lastLine
		}
		c.mu.Lock()
		lines, c.outbox, c.replies = c.outbox, lines, 0
		c.mu.Unlock()
		lines.writeTo(&out) // fails only if the process has stopped reading for good
	}
	return out.written, out.lastLine
}

// maxUnreadReplies limits the outbox of a process that writes checkpoints and does not read its input.
const maxUnreadReplies = 1 << 16

// dispatch handles one line from the process.
func (c *child) dispatch(line *report) error {
	if line.Type == "ready" {
		return c.becomeReady(line)
	}
	if line.Type == "retire" && c.isReady {
		if line.Error != "" {
			c.runner.fail(fmt.Errorf("the process has stopped the worker: %s", plaintext.Escape(line.Error)))
		}
		c.retire("it has asked for that")
		return nil
	}
	if line.Type == "sync" && c.isReady {
		return c.beginSync()
	}
	ends, _ := line.outcome()
	if !ends && line.step == nil && line.booking == nil &&
		line.Type != "progress" && line.Type != "checkpoint" && line.Type != "output" && line.Type != "stack" {
		return fmt.Errorf("the type %.20q is unknown", line.Type)
	}
	c.mu.Lock()
	j, known := c.jobs[line.Job], line.Job > 0 && line.Job <= c.lastJob
	if ends && j != nil {
		delete(c.jobs, line.Job)
		c.worked = true
	}
	if line.Type == "checkpoint" || line.Type == "book" || line.step != nil && line.step.Request != 0 {
		c.replies++
	}
	replies := c.replies
	c.mu.Unlock()
	switch {
	case replies > maxUnreadReplies:
		return fmt.Errorf("the process has not read the replies to %d checkpoints or steps", maxUnreadReplies)
	case !known:
		return fmt.Errorf("there is no job %d", line.Job)
	case j == nil && ends:
		return fmt.Errorf("job %d already has an outcome", line.Job)
	case j == nil && line.Type == "checkpoint":
		c.send(&controlLine{Type: "saved", Job: line.Job, Error: "the job already has an outcome"})
	case line.step != nil:
		return c.serveStep(j, line.step)
	case line.booking != nil:
		return c.serveBooking(j, line)
	case j == nil: // a thread may report progress or output a moment too late
	case line.Type == "progress" && line.BatchContinues:
		j.batchContinues.Store(true)
	case line.Type == "progress":
		j.lease.Progress(line.Note)
	case line.Type == "output":
		c.runner.emit(j.lease, line)
	case line.Type == "stack":
		j.stack = line
	default:
		j.reports <- line
	}
	return nil
}

// serveStep handles a step line. j is nil if the job has an outcome.
func (c *child) serveStep(j *job, line *stepLine) error {
	switch {
	case j != nil && j.lease.steps == nil:
		return fmt.Errorf("the ready line declares no steps for the tag %.40q", j.lease.Tag())
	case j != nil:
		line.followsBroadcast = line.Op == "fail" && c.runner.broadcast.hasHappened()
		return j.lease.steps.serve(line, func(reply *stepReply) { c.send(reply) })
	case line.Request != 0 && !line.More:
		reply := line.newReply()
		reply.setError(errors.New("the job already has an outcome"))
		c.send(reply)
	}
	return nil
}

func (c *child) becomeReady(line *report) error {
	if c.isReady {
		return errors.New("the process was already ready")
	}
	subscriptions, err := c.runner.subscriptionsOf(line)
	if err == nil {
		c.isReady = true
		c.catchesSigterm.Store(line.CatchesSigterm)
		c.ready <- &readiness{subscriptions, line.Schedules}
	}
	return err
}

// readBody returns the body of d in one of its two results. It checks one large body at a time and keeps none, so the
// memory does not grow with the concurrency of the process.
func (c *child) readBody(ctx context.Context, d *client.Delivery) (small []byte, large *largeBody, err error) {
	if clienthook.Of(d).ExpandedBodyBytes() <= bodyPartBytes {
		small, err = d.Body()
		return small, nil, err
	}
	select {
	case c.checkingBody <- struct{}{}:
		defer func() { <-c.checkingBody }()
	case <-ctx.Done():
		return nil, nil, context.Cause(ctx)
	}
	body, err := clienthook.Of(d).BorrowBody()
	return nil, &largeBody{read: d.Body, isText: utf8.Valid(body)}, err
}

// handle is the handler of the process's consumers.
func (c *child) handle(ctx context.Context, l *lease) error {
	d := l.Delivery
	smallBody, large, err := c.readBody(ctx, d)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.lastJob++
	number := c.lastJob
	c.mu.Unlock()
	if limit := uint64(c.runner.MaxJobs); limit > 0 && number >= limit {
		c.retire("it has reached --max-jobs")
		if number > limit { // it started at the same moment as the last one
			return errRelease
		}
	}
	defer c.leases.add(l)()
	fields := newJobLine(number, d, smallBody)
	if l.steps != nil {
		fields.NextIsNew = l.steps.attempt.NextIsNew() && d.Failures == 0 // the line's failures are not those of a new step
		fields.StepRecovery, fields.SavesHandled = true, true
		_, fields.AtGroupLimit = l.steps.attempt.Tries("")
		fields.LastTry = l.steps.attempt.IsLastTry("", nil)
	}
	line := encodeLine(fields)
	c.mu.Lock()
	if c.numOverdue > 0 { // it started just before its consumer was paused
		c.mu.Unlock()
		return errRelease
	}
	if c.worked && len(c.jobs) == 0 && !isClosed(c.exited) {
		c.stderr.reset() // otherwise a silent crash would be explained with the error of an earlier job
	}
	j := &job{lease: l, offset: notWritten, reports: make(chan *report, 4)}
	j.bookings = jobBookings{ctx: ctx, delivery: d, steps: l.steps, isTold: make(chan struct{})}
	c.jobs[number] = j
	c.outbox.addJob(line, large, &j.offset)
	c.wakeWriter()
	c.mu.Unlock()

	defer j.bookings.finish()
	finished := make(chan struct{})
	defer close(finished)
	defer context.AfterFunc(ctx, func() { c.stopJob(number, j, context.Cause(ctx), finished) })()
	for {
		var line *report
		select {
		case line = <-j.reports:
		case <-c.gone:
			if len(j.reports) == 0 {
				return c.outcomeAfterExit(ctx, j)
			}
			continue
		}
		if ends, outcome := line.outcome(); ends {
			if attempt.IsFailure(outcome) && ctx.Err() == nil && c.runner.broadcast.hasHappened() {
				return errRelease // the signal may have ended a subprocess of the handler
			}
			if outcome == nil || outcome == client.ErrDuplicate {
				c.runner.attachResult(l, line)
			}
			if l.steps != nil {
				l.steps.yields = line.Type == "postpone" && line.delay() == 0
			}
			if line.IgnoreRetries {
				d.LimitRetries(math.MaxInt)
			}
			c.checkMemory()
			return outcome
		}
		saved := &controlLine{Type: "saved", Job: number}
		if err := saveCheckpoint(ctx, c.killAfter, d, line); err != nil {
			saved.Error = err.Error()
		}
		c.send(saved)
	}
}

// retire gives the process no more jobs, so that it is replaced when its running jobs have finished.
func (c *child) retire(reason string) {
	c.retireOnce.Do(func() {
		close(c.retiring)
		if c.runner.stopping.Err() == nil {
			c.runner.Logger.Info("a process will be replaced when its jobs have finished", "pid", c.pid(), "reason", reason)
		}
	})
}

// checkMemory retires the process if it has exceeded the limit on memory.
func (c *child) checkMemory() {
	if limit := c.runner.MaxMemoryBytes; limit > 0 {
		if used, exceeded := c.memory.exceeds(limit); exceeded {
			c.retire(fmt.Sprintf("it uses %d MiB, which is more than --max-memory", used>>20))
		}
	}
}

// stop ends the input of a process without jobs, and terminates the process if it does not exit.
func (c *child) stop() {
	c.send(&controlLine{Type: "stop"})
	close(c.stopped)
	if !closedWithin(c.exited, c.killAfter) {
		c.runner.Logger.Warn("a process has not exited in time after the stop line; terminating it", "pid", c.pid(),
			"waited", c.killAfter, "hint", "if its shutdown hook needs more time, raise --kill-after")
		c.terminate()
	}
}
