package netserver

import "sync/atomic"

// wake is the state behind a loop's wake function.
//
//	idle --wakeUp--> queued --the loop runs it--> running --done--> idle
//	                                                 |
//	                                                 wakeUp--> again --done--> queued, chained or deferred
//
// One execute is made on the way from idle to queued, so any number of calls before the run cost one. A run is done
// when the loop has written what came of it.
//
// A wake that comes during the run must lead to another run, but not always at once: the event loop runs its tasks
// until the queue is empty, sockets come after that, and with wakes that keep coming it would not look at a socket
// again. So only a few runs follow each other, and only while they make little output. The next one is deferred, to
// whichever comes first: the end of the next traffic of the loop (there are sockets to serve, and one was served), or
// loop.wakeLater. Either way the sockets were polled before it.
type wake struct {
	state    atomic.Int32
	ran      bool        // loop-only: in this entry; it is not done yet
	chained  int         // loop-only: runs that followed each other at once
	deferred bool        // loop-only: the next traffic is to run it
	handOn   atomic.Bool // the ticker is to put it onto the loop
}

// mostChained bounds the runs between two looks at the sockets.
const mostChained = 8

const (
	wakeIdle int32 = iota
	wakeQueued
	wakeRunning
	wakeAgain
)

// wakeUp asks for a run of Handler.Wake. Any goroutine may call it.
func (l *loop) wakeUp() {
	for {
		switch l.wake.state.Load() {
		case wakeIdle:
			if l.wake.state.CompareAndSwap(wakeIdle, wakeQueued) {
				l.execute(l.entries.wake)
				return
			}
		case wakeRunning:
			if l.wake.state.CompareAndSwap(wakeRunning, wakeAgain) {
				return
			}
		default: // queued or again: a run is to come that will see what the caller did
			return
		}
	}
}

// onWake is what execute runs. The traffic of the loop may have run the wake already.
func (l *loop) onWake() {
	l.enter()
	defer l.leave()
	if l.wake.chained == 0 {
		l.made = 0
	}
	if l.wake.state.Load() == wakeQueued {
		l.runWake()
	}
}

// wakeIfDeferred runs a deferred wake at the end of a traffic, unless others have to come first: then wakeLater does.
func (l *loop) wakeIfDeferred() {
	if l.wake.deferred && l.made < l.pass() {
		l.runWake()
	}
}

func (l *loop) runWake() {
	l.wake.deferred, l.wake.ran = false, true
	l.wake.state.Store(wakeRunning)
	l.counters.wakes.Add(1)
	if l.handler != nil {
		l.call(nil, "Wake", l.handler.Wake)
		l.retryStalled()
		l.giveTurns()
	}
}

// endWake ends a run when its output is written.
func (l *loop) endWake() {
	l.wake.ran = false
	if l.wake.state.CompareAndSwap(wakeRunning, wakeIdle) {
		l.wake.chained = 0
		return
	}
	l.wake.state.Store(wakeQueued)
	if l.made < l.pass() && l.wake.chained < mostChained {
		l.wake.chained++
		l.execute(l.entries.wake)
		return
	}
	l.wake.chained, l.wake.deferred = 0, true
	l.wakeLater()
}

// handWakeOn is wakeLater for a loop of streams: those that wait for it take the loop meanwhile.
func (l *loop) handWakeOn() {
	l.wake.handOn.Store(true)
	l.server.kick()
}
