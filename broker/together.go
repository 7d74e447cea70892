package broker

// Workers often die together, with their connections open: a rack without power, a network that is gone. Their pops wait
// on. If these got the messages of the first that ends, the messages would be lost again, wait for a back-off, and in the
// end be dead letters that one worker has begun with. For assigned queues see silentSessions.shares.

// noteLoss is for a subscription of which a session held messages that has ended by silence.
//
// Who has died shortly before cannot be told from the living for half of a timeout. But the dead send no more pops. So
// for that time the newest pop is served first: a worker that gets a message asks again, and is the next one, too.
func (run *subRun) noteLoss(nowMs, timeoutMs int64) {
	run.lostMs, run.doubtMs = nowMs, nowMs+timeoutMs/2
}

// mayHaveDied tells whether the session of a waiting pop was not heard of since the newest loss, and not for half of its
// timeout. Such a pop gets no message. It is answered EMPTY, and a consumer that lives asks again.
func (e *section) mayHaveDied(w *waiter, nowMs int64) bool {
	lostMs := e.subRun[w.sub].lostMs
	if lostMs <= w.dueMs-w.awaitMs || w.repeats != 0 || w.pull.on { // a pop is a sign of life when it comes
		return false
	}
	live := e.State.Sessions.LiveAt(w.sessSlot)
	return live != nil && live.LastSeen() < lostMs && live.Missed(nowMs)
}
