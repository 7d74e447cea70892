package work

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/client"
)

// child is the conversation with one persistent process.
//
// One goroutine writes the outbox to the process, so a process that does not read blocks no handler. Another goroutine
// reads its reports and passes each to the handler of the job. A handler returns only when the process has reported an
// outcome or is gone, so the consumer never starts more jobs than the process has asked for.
type child struct {
	*process
	runner  *runner
	retire  func()              // stops the consumers of the process
	ready   chan []subscription // receives the ready line
	queued  chan struct{}       // signals that the outbox has lines
	stopped chan struct{}       // closed after the stop line is queued

	isReady       bool        // used only by the reading goroutine
	stoppedForJob atomic.Bool // the process was terminated to stop one of its jobs

	mu        sync.Mutex
	jobs      map[uint64]*job // those without an outcome
	lastJob   uint64
	outbox    []byte
	replies   int   // checkpoints since the outbox was last emptied
	sentBytes int64 // of all lines that were ever put into the outbox
	worked    bool  // the process has reported an outcome

	// gone is closed when the process has exited and all of its reports are handled. The fields below are final by then.
	gone      chan struct{}
	readBytes int64 // how much of sentBytes the process has read
	end       error // why it exited
}

// job is a message that a child works on.
type job struct {
	delivery *client.Delivery
	reports  chan *report // checkpoints, and then the outcome
}

func newChild(r *runner, p *process, retire func()) *child {
	c := &child{
		process: p, runner: r, retire: retire, jobs: map[uint64]*job{},
		ready: make(chan []subscription, 1), queued: make(chan struct{}, 1),
		stopped: make(chan struct{}), gone: make(chan struct{}),
	}
	go c.converse()
	return c
}

// converse runs the conversation until the process has exited.
func (c *child) converse() {
	written := make(chan int64)
	go func() { written <- c.writeOutbox() }()
	broken := readReports(c.reports, c.dispatch)
	c.retire()
	if broken != nil || !closedWithin(c.exited, c.killAfter) {
		if broken == nil && !c.signalled.Load() {
			broken = errors.New("the command closed descriptor 4 without exiting")
		}
		c.terminate()
	}
	if c.end = broken; broken == nil {
		c.end = errors.New(c.exitText())
	}
	c.readBytes = <-written
	unread, _ := io.Copy(io.Discard, c.unread)
	c.readBytes -= unread
	c.close()
	close(c.gone)
}

// send queues a line, and returns its offset in the stream.
func (c *child) send(v any) (offset int64) {
	line := encodeLine(v)
	c.mu.Lock()
	offset = c.sentBytes
	c.sentBytes += int64(len(line))
	c.outbox = append(c.outbox, line...)
	c.mu.Unlock()
	select {
	case c.queued <- struct{}{}:
	default:
	}
	return offset
}

// writeOutbox writes queued lines until the process exits or is stopped, and returns the number of bytes written.
func (c *child) writeOutbox() (written int64) {
	defer c.input.Close()
	var lines []byte
	for last := false; !last; {
		select {
		case <-c.queued:
		case <-c.stopped:
			last = true
		case <-c.exited:
			return written
		}
		if cap(lines) > maxPipeBytes {
			lines = nil
		}
		c.mu.Lock()
		lines, c.outbox, c.replies = c.outbox, lines[:0], 0
		c.mu.Unlock()
		n, _ := c.input.Write(lines) // fails only after the exit
		written += int64(n)
	}
	return written
}

// maxUnreadReplies limits the outbox of a process that writes checkpoints and does not read its input.
const maxUnreadReplies = 1 << 16

// dispatch handles one line from the process.
func (c *child) dispatch(line *report) error {
	if line.Type == "ready" {
		return c.becomeReady(line)
	}
	ends, _ := line.outcome()
	if !ends && line.Type != "progress" && line.Type != "checkpoint" {
		return fmt.Errorf("the type %.20q is unknown", line.Type)
	}
	c.mu.Lock()
	j, known := c.jobs[line.Job], line.Job > 0 && line.Job <= c.lastJob
	if ends && j != nil {
		delete(c.jobs, line.Job)
		c.worked = true
	}
	if line.Type == "checkpoint" {
		c.replies++
	}
	replies := c.replies
	c.mu.Unlock()
	switch {
	case replies > maxUnreadReplies:
		return fmt.Errorf("the process has not read the replies to %d checkpoints", maxUnreadReplies)
	case !known:
		return fmt.Errorf("there is no job %d", line.Job)
	case j == nil && ends:
		return fmt.Errorf("job %d already has an outcome", line.Job)
	case j == nil && line.Type == "checkpoint":
		c.send(&controlLine{Type: "saved", Job: line.Job, Error: "the job already has an outcome"})
	case j == nil: // a thread may report progress a moment too late
	case line.Type == "progress":
		j.delivery.Progress(line.Note)
	default:
		j.reports <- line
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
		c.ready <- subscriptions
	}
	return err
}

// handle is the handler of the process's consumers.
func (c *child) handle(ctx context.Context, d *client.Delivery) error {
	body, err := d.Body()
	if err != nil {
		return err
	}
	j := &job{delivery: d, reports: make(chan *report, 4)}
	c.mu.Lock()
	c.lastJob++
	number := c.lastJob
	c.jobs[number] = j
	c.mu.Unlock()
	offset := c.send(newJobLine(number, d, body))

	finished := make(chan struct{})
	defer close(finished)
	defer context.AfterFunc(ctx, func() { c.cancel(number, d, context.Cause(ctx), finished) })()
	for {
		var line *report
		select {
		case line = <-j.reports:
		case <-c.gone:
			if len(j.reports) == 0 {
				return c.outcomeAfterExit(ctx, offset)
			}
			continue
		}
		if ends, outcome := line.outcome(); ends {
			return outcome
		}
		saved := &controlLine{Type: "saved", Job: number}
		if err := saveCheckpoint(ctx, c.killAfter, d, line); err != nil {
			saved.Error = err.Error()
		}
		c.send(saved)
	}
}

// cancel asks the process to stop a job, and terminates the process if the job is not finished in time.
func (c *child) cancel(number uint64, d *client.Delivery, cause error, finished <-chan struct{}) {
	c.send(cancelLine(number, cause))
	if closedWithin(finished, c.killAfter) {
		return
	}
	c.mu.Lock()
	running := c.jobs[number] != nil
	c.mu.Unlock()
	if running {
		c.runner.Logger.Warn("a cancelled job has not stopped; terminating its process",
			"message", d.ID, "pid", c.pid(), "cause", cause)
		c.stoppedForJob.Store(true)
		c.retire()
		c.terminate()
	}
}

// outcomeAfterExit returns the outcome of a job whose process has exited without reporting one. The job's line starts
// at offset. The attempt counts as failed only if the job can have caused the exit.
func (c *child) outcomeAfterExit(ctx context.Context, offset int64) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case offset >= c.readBytes, c.stoppedForJob.Load(), c.runner.stopping.Err() != nil && c.diedOfShutdownSignal():
		return errRelease
	}
	return c.end
}

// stop ends the input of a process without jobs, and terminates the process if it does not exit.
func (c *child) stop() {
	c.send(&controlLine{Type: "stop"})
	close(c.stopped)
	if !closedWithin(c.exited, c.killAfter) {
		c.terminate()
	}
}
