//go:build linux

package main

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/bench/events"
)

// ledger checks that each job is done once. Jobs are numbered from 0.
type ledger struct {
	numJobs   int
	before    []int // in an ordered group, the previous job of each job's key, or -1; otherwise nil
	timesDone []atomic.Int32
	numDone   atomic.Int64
	allDone   chan struct{}
}

func newLedger(numJobs int, f feature) *ledger {
	l := &ledger{numJobs: numJobs, timesDone: make([]atomic.Int32, numJobs), allDone: make(chan struct{})}
	if f.group.Ordered {
		latest := slices.Repeat([]int{-1}, f.numKeys)
		for job := range numJobs {
			key := f.keyOf(job)
			l.before = append(l.before, latest[key])
			latest[key] = job
		}
	}
	return l
}

// headBytes is the length of the start of a body, which includes the job's number.
const headBytes = len(events.Prefix) + events.NumberDigits

func numberOf(body []byte) int {
	return get(strconv.Atoi(string(bytes.TrimPrefix(body, []byte(events.Prefix))[:events.NumberDigits])))
}

func (l *ledger) record(job int) {
	if job >= l.numJobs {
		must(fmt.Errorf("message %d ran, although it is no job of the group", job))
	}
	if l.before != nil && l.before[job] >= 0 && l.timesDone[l.before[job]].Load() == 0 {
		must(fmt.Errorf("job %d ran before job %d of the same key", job, l.before[job]))
	}
	l.timesDone[job].Add(1)
	if l.numDone.Add(1) == int64(l.numJobs) {
		close(l.allDone)
	}
}

// recordLines records the jobs whose bodies a program has printed, whole or in part.
func (l *ledger) recordLines(output []byte) {
	for line := range bytes.Lines(output) {
		l.record(numberOf(line))
	}
}

// recordAll is for rows whose jobs do not run, and which have checked the broker's counts instead.
func (l *ledger) recordAll() {
	for job := range l.numJobs {
		l.record(job)
	}
}

func (l *ledger) check() error {
	for job := range l.timesDone {
		if n := l.timesDone[job].Load(); n != 1 {
			return fmt.Errorf("job %d was done %d times", job, n)
		}
	}
	return nil
}
