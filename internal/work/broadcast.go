package work

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// A service manager such as systemd stops a service with a broadcast: it signals every process. How a job's program ends
// after that says nothing about the job, because many programs exit with 0 although their work is unfinished. The worker
// cannot see which signals its children get, but a broadcast also reaches the guard, which reports it.

// The lines that the guard writes.
const (
	signalledLine = "signalled" // it has got a signal that stops a service
	syncedLine    = "synced"    // it has reported every signal that was sent before a sync line
)

// reportSignals runs in the guard, and writes its lines to output until syncs is closed. It answers each value of syncs.
func reportSignals(output io.Writer, syncs <-chan struct{}) {
	// Signals arrive asynchronously, but pending ones arrive in the order of their numbers. A signal with a higher
	// number therefore flushes them.
	const flush = syscall.SIGWINCH
	signals := make(chan os.Signal, 64)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, flush)
	for isFlushing := false; ; {
		next := syncs
		if isFlushing {
			next = nil
		}
		select {
		case _, open := <-next:
			if !open {
				return
			}
			isFlushing = true
			syscall.Kill(os.Getpid(), flush)
		case s := <-signals:
			if s != flush {
				fmt.Fprintln(output, signalledLine)
			} else if isFlushing {
				isFlushing = false
				fmt.Fprintln(output, syncedLine)
			}
		}
	}
}

const (
	// straySignalAfter is when a signal to the guard counts as no broadcast, because the worker has not begun to stop.
	straySignalAfter = 2 * time.Second
	// maxSyncWait keeps a suspended guard from blocking the outcomes of jobs.
	maxSyncWait = 2 * straySignalAfter
)

// broadcastWatch is the worker's side: it reads the guard's lines.
type broadcastWatch struct {
	guard    *guard
	stopping <-chan struct{}

	seen       chan struct{} // closed when the guard has been signalled, and the worker is stopping
	skewPassed chan struct{} // closed shutdownSkew after stopping
	guardGone  chan struct{}

	// At most one sync line is unanswered, so that jobs that fail together share a round trip.
	mu       sync.Mutex
	sentSync chan struct{} // closed by the answer to the sync line that was sent; nil if there is none
	nextSync chan struct{} // the same for the line that is sent after that answer; nil if no caller waits for it
}

// watchBroadcast returns when the guard is able to report signals. The caller must close stopping in the end.
func watchBroadcast(g *guard, stopping <-chan struct{}) *broadcastWatch {
	w := &broadcastWatch{
		guard: g, stopping: stopping,
		seen: make(chan struct{}), skewPassed: make(chan struct{}), guardGone: make(chan struct{}),
	}
	go w.read()
	go func() {
		<-stopping
		time.Sleep(shutdownSkew)
		close(w.skewPassed)
	}()
	w.sync()
	return w
}

func (w *broadcastWatch) read() {
	defer close(w.guardGone)
	for lines := bufio.NewScanner(w.guard.output); lines.Scan(); {
		switch lines.Text() {
		case signalledLine:
			if !isClosed(w.seen) && closedWithin(w.stopping, straySignalAfter) {
				close(w.seen)
			}
		case syncedLine:
			w.finishSync()
		}
	}
}

// finishSync wakes the callers that wait for the guard's answer, and sends the next sync line if any are left.
func (w *broadcastWatch) finishSync() {
	w.mu.Lock()
	answered, next := w.sentSync, w.nextSync
	w.sentSync, w.nextSync = next, nil
	w.mu.Unlock()
	if next != nil {
		w.guard.send("sync")
	}
	if answered != nil {
		close(answered)
	}
}

// sync waits until the signals that the guard has got so far are handled.
func (w *broadcastWatch) sync() {
	if isClosed(w.guardGone) {
		return
	}
	// A line that was sent already may have preceded a signal, so the caller needs the answer to a later one.
	w.mu.Lock()
	if w.nextSync == nil {
		w.nextSync = make(chan struct{})
	}
	answered, isIdle := w.nextSync, w.sentSync == nil
	if isIdle {
		w.sentSync, w.nextSync = answered, nil
	}
	w.mu.Unlock()
	if isIdle {
		w.guard.send("sync")
	}
	select {
	case <-answered:
	case <-w.guardGone:
	case <-time.After(maxSyncWait):
	}
}

// hasHappened reports whether all processes have been signalled. A child can react to its signal before the worker and
// the guard have noticed theirs, so it asks the guard. At the start of a shutdown, it also waits for a signal that the
// service manager has yet to send.
func (w *broadcastWatch) hasHappened() bool {
	w.sync()
	if isClosed(w.stopping) {
		select {
		case <-w.seen:
		case <-w.skewPassed:
		}
	}
	return isClosed(w.seen)
}
