package main

import (
	"fmt"
	"strings"
	"time"
)

// result is what one trial has observed.
type result struct {
	// Moves counts the attempts that followed another attempt of their job. A gap is the time from the end of an
	// attempt to the start of the next. Only a job's first two moves count, because it waits before later ones.
	Moves             int
	MedianGap, MaxGap time.Duration
	Death             time.Duration // how long a killed handler took to exit

	Stranded int // jobs that were neither done nor dead in the end
	Overlaps int // attempts that found their job's file lock held
	Repeats  int // jobs that started again after their handler had succeeded
	Losses   int // session losses that the broker has counted, for all jobs
	Dead     int
	Attempts int // of the job that had the most
	Down     int // the most workers that were shutting down or awaited their replacement at one time

	Error string // why the trial could not be completed
}

// speed is a class of hand-over times. Cells are judged by class, because exact times depend on the machine's load.
type speed int

const (
	stayed speed = iota
	atOnce
	afterCloseGrace
	afterSessionTimeout
	never
)

func (s speed) String() string {
	return [...]string{"not moved", "at once", "close grace", "session timeout", "stranded"}[s]
}

// minTimeoutGap lies between the longest close grace, 4 s, and the earliest end of a silent worker's lease, 20 s.
const minTimeoutGap = 12 * time.Second

// speedOn returns the class of a result. Only the median tells a close grace from load, which delays a few of the many
// moves of a deploy.
func (r result) speedOn(p path) speed {
	switch {
	case r.Stranded > 0:
		return never
	case r.Moves == 0:
		return stayed
	case r.MaxGap >= minTimeoutGap:
		return afterSessionTimeout
	case r.MedianGap >= p.closeGrace()*3/4: // the end of an attempt can be seen a little after the grace has started
		return afterCloseGrace
	}
	return atOnce
}

// finding is a reason why a cell fails.
type finding struct {
	text string
	// mayBeChance says that load or luck can cause the finding in a correct product. Such a cell is run again.
	mayBeChance bool
}

// maxExitWait is how long leasemq work promises to wait for killed handlers. Only heavy load makes a death that slow.
const maxExitWait = 5 * time.Second

// findMisses compares a result with the cell's promise.
func findMisses(c cell, r result) []finding {
	var found []finding
	miss := func(missed bool, format string, args ...any) {
		if missed {
			found = append(found, finding{text: fmt.Sprintf(format, args...)})
		}
	}
	p := c.promise()
	if got := r.speedOn(c.Path); got > p.slowest {
		// Load can delay any hand-over a little. Where FIN is not kept, it can also make a will no evidence.
		mayBeChance := p.slowest != stayed && (got == afterCloseGrace || got == afterSessionTimeout && !c.Path.keepsFIN())
		found = append(found, finding{fmt.Sprintf("%v instead of %v", got, p.slowest), mayBeChance})
	}
	if r.Overlaps > 0 {
		found = append(found, finding{"attempts overlapped", r.Death > maxExitWait})
	}
	miss(r.Repeats > 0, "%s ran again", count(r.Repeats, "finished job", "finished jobs"))
	miss(r.Losses < p.minLosses, "%s instead of %d", count(r.Losses, "loss", "losses"), p.minLosses)
	miss(r.Losses > p.maxLosses, "%s instead of %d", count(r.Losses, "loss", "losses"), p.maxLosses)
	miss(r.Down > p.maxDown, "%d workers were down at once", r.Down)
	miss(r.Dead != p.dead, "%s instead of %d", count(r.Dead, "dead job", "dead jobs"), p.dead)
	return found
}

// findRegressions says in what a result is clearly worse than that of the previous release. A count is clearly worse
// only if the previous release had none, because counts above zero vary from run to run.
func findRegressions(c cell, r, previous result) []finding {
	var found []finding
	worse := func(isWorse bool, now, before any) {
		if isWorse {
			found = append(found, finding{fmt.Sprintf("%v, but %v in the previous release", now, before), true})
		}
	}
	now, before := r.speedOn(c.Path), previous.speedOn(c.Path)
	switch {
	case c.Event == poison:
		worse(r.Attempts != previous.Attempts, count(r.Attempts, "attempt", "attempts"), previous.Attempts)
		worse(r.Dead != previous.Dead, count(r.Dead, "dead job", "dead jobs"), previous.Dead)
		before = max(before, afterCloseGrace) // the gaps are random back-offs
	case c.Event == probe, c.Event == killTwelve:
		worse(r.Dead > previous.Dead, count(r.Dead, "dead job", "dead jobs"), previous.Dead)
		before = max(before, afterSessionTimeout) // the gaps depend on the restarts of the only worker
	case c.Event.isDeploy() && previous.Losses > 0:
		before = max(before, afterSessionTimeout) // chance decides how long the suspects wait, and which of them die
	default:
		worse(r.Dead > 0 && previous.Dead == 0, count(r.Dead, "dead job", "dead jobs"), "none")
	}
	if c.hasLargeHeap() && c.Worker != goWork {
		before = max(before, afterCloseGrace) // a close grace that runs while the handler dies leaves a shorter gap
	}
	if previous.Overlaps == 0 { // otherwise it was too fast
		worse(now > before, now, previous.speedOn(c.Path))
	}
	worse(r.Overlaps > 0 && previous.Overlaps == 0, "an overlap", "none")
	worse(r.Repeats > 0 && previous.Repeats == 0, count(r.Repeats, "repeated job", "repeated jobs"), "none")
	worse(r.Losses > 0 && previous.Losses == 0, count(r.Losses, "loss", "losses"), "none")
	return found
}

// judge decides whether cells pass.
type judge struct {
	release     string // the commit of the previous release
	differences []difference
	isMixed     bool // one side has the previous version, so the candidate's promises do not apply
}

// check returns why a result fails. If only a named difference lets it pass, excuse is the reason for that difference.
func (j judge) check(c cell, r, previous result) (found []finding, excuse string) {
	if r.Error != "" {
		return []finding{{text: r.Error}}, ""
	}
	if !j.isMixed {
		found = findMisses(c, r)
	}
	if previous.Error != "" {
		return append(found, finding{text: "in the previous release: " + previous.Error}), ""
	}
	regressions := findRegressions(c, r, previous)
	for _, d := range j.differences {
		if len(regressions) > 0 && strings.HasPrefix(j.release, d.release) && d.cells.MatchString(c.String()) {
			return found, d.reason
		}
	}
	return append(found, regressions...), ""
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprint(n, " ", many)
}
