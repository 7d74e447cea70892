package waitlist

import "slices"

// Outcome is the result of an attempt to serve a pop.
type Outcome uint8

// The values of Outcome.
const (
	Granted      Outcome = iota
	Refused              // the pop has a refusal, and must be answered
	Nothing              // no ordinary pop of the subscription can get a job now
	Passed               // a suspect waits or this pop only prefetches, so it gets nothing, but the next one may
	SessionBusy          // its session can take no job now, for example because it runs a suspect
	SessionFull          // its session is at its lease limit
	OutputFull           // its connection has too much unsent output; see List.AwaitOutput
	Searching            // the attempt has only skipped jobs, and the next one continues
	Sorting              // like Searching, but it may take long, so other subscriptions go first
	OtherTags            // like Searching, but it has skipped jobs that a later pop may want, so the line goes on
	IndexLoading         // see List.AwaitIndex
	LogFull              // the log's buffer has no room for a grant
	Gone                 // its session has ended, or its subscription was deleted
	LineUp               // a new pop must take its turn under a rate; see List.HasRivals
)

// IsEmpty reports whether a pop whose await time is over must now be answered as empty.
func (o Outcome) IsEmpty() bool { return o == Nothing || o == Passed || o == SessionBusy }

const (
	// deadPopCost is the cost, in jobs, of answering the pop of a session that may be dead.
	deadPopCost = 4
	// undecidedRetryMs is how soon Expire tries a pop again that it could not decide.
	undecidedRetryMs = 10
)

// Serve tries the lines of the woken subscriptions until it has granted about limit jobs, and reports whether it has left
// work. Otherwise no pop waits afterwards while there is a job for it, unless the log's buffer is full.
func (l *List[P]) Serve(nowMs int64, limit int) (more bool) {
	for l.env.WakeEnded(nowMs); len(l.woken) > 0; l.env.WakeEnded(nowMs) {
		sub := l.woken[len(l.woken)-1]
		l.woken = l.woken[:len(l.woken)-1]
		l.bySub[sub].woken = false
		if l.lineUpRivals(sub, nowMs) {
			continue
		}
		if stoppedBy, stopped := l.serveLine(sub, nowMs, &limit); stopped {
			l.Wake(sub)
			if i := slices.Index(l.woken, sub); i > 0 && stoppedBy == Sorting {
				l.woken[0], l.woken[i] = sub, l.woken[0]
			}
			return stoppedBy != LogFull // calling again at once would not help
		}
	}
	return false
}

// serveLine tries the line of a subscription, oldest pop first except after a loss or a shutdown, and deducts its work
// from limit. It reports whether it has stopped early, and at which outcome. Reaching the limit counts as Searching.
func (l *List[P]) serveLine(sub uint32, nowMs int64, limit *int) (stoppedBy Outcome, stopped bool) {
	s := &l.bySub[sub]
	next, newestFirst := s.pops[InLine].head, nowMs < s.doubtMs
	if newestFirst {
		next = s.pops[InLine].tail
	}
	// When the jobs have run out, only the overdue pops are still tried, because they must be answered.
	for exhausted := false; next != nil && (!exhausted || s.overdue > 0); {
		e, t := next, &next.terms
		if next = e.next; newestFirst {
			next = e.prev
		}
		switch {
		case *limit <= 0:
			return Searching, true
		case exhausted && t.AwaitMs > 0, t.Queue != AnyQueue && !l.env.MayHaveJobs(sub, t.Queue):
			continue
		case l.mayHaveDied(e, nowMs):
			*limit -= deadPopCost
			l.answerEmpty(e)
			continue
		}
		switch outcome, cost := l.env.Try(e.pop, nowMs, false); outcome {
		case Granted, Refused:
			*limit -= cost
			l.answer(e)
		case Nothing:
			exhausted = exhausted || t.isOrdinary()
			if t.AwaitMs == 0 || t.Queue != AnyQueue && t.DueMs <= nowMs { // it waited only for the index
				l.answerEmpty(e)
			}
		case Passed, SessionBusy:
			if t.AwaitMs == 0 {
				l.answerEmpty(e)
			} else if outcome == SessionBusy {
				l.move(e, ForSession)
			}
		case SessionFull:
			*limit--
			l.move(e, ForSession)
		case OutputFull:
			if l.setAside(e) {
				*limit--
			}
		case IndexLoading:
			if t.Queue == AnyQueue { // the later pops must not overtake it
				return stoppedBy, stopped
			}
		case OtherTags:
			*limit -= cost
			stoppedBy, stopped = Searching, true
		case Searching, Sorting, LogFull:
			return outcome, true
		}
	}
	return stoppedBy, stopped
}

// Expire answers up to limit pops whose await time is over, and reports whether more are due. It tries each pop once more,
// because an empty answer must mean that no job was ready, not that the search was unfinished.
func (l *List[P]) Expire(nowMs int64, limit int) (more bool) {
	return l.wheel.Advance(nowMs, limit, func(id uint32) {
		e := l.byID[id]
		if l.mayHaveDied(e, nowMs) {
			l.answerEmpty(e)
			return
		}
		outcome, _ := l.env.Try(e.pop, nowMs, true)
		if outcome == Searching || outcome == Sorting || outcome == OtherTags { // the skipped jobs may have been the last ones
			outcome, _ = l.env.Try(e.pop, nowMs, true)
		}
		switch outcome {
		case Granted, Refused:
			l.answer(e)
		case Searching, Sorting, OtherTags:
			l.wheel.Schedule(id, nowMs+undecidedRetryMs)
			l.makeOverdue(e)
		case OutputFull:
			l.wheel.Schedule(id, nowMs+undecidedRetryMs)
			l.setAside(e)
		case IndexLoading, LogFull:
			l.wheel.Schedule(id, nowMs+undecidedRetryMs)
		default:
			l.answerEmpty(e)
		}
	})
}

// makeOverdue has Serve continue the search of a pop whose await time is over, and answer it when the search ends.
func (l *List[P]) makeOverdue(e *Entry[P]) {
	if t := &e.terms; t.AwaitMs > 0 {
		t.DueMs, t.AwaitMs = t.DueMs-t.AwaitMs, 0 // the difference is when the pop arrived
		l.bySub[t.Sub].overdue++
	}
	l.Wake(e.terms.Sub)
}

func (l *List[P]) answer(e *Entry[P]) {
	l.Remove(e.pop)
	l.env.Answer(e.pop)
}

func (l *List[P]) answerEmpty(e *Entry[P]) {
	l.Remove(e.pop)
	l.env.AnswerEmpty(e.pop)
}
