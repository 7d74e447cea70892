package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// ledger sends jobs, directs their handlers and records their attempts. The command in the directory worker describes
// what a handler says and obeys.
type ledger struct {
	client   *client.Client
	producer *client.Producer

	mu   sync.Mutex // guards jobs, the list of each job's attempts, and their ends
	jobs []*job     // the body of a job is its index
}

type job struct {
	id       client.MessageID
	attempts []*attempt
	status   client.JobStatus // the latest from the broker
	losses   int
}

// attempt is one call of a handler. It lasts for as long as the handler's connection, which closes together with its
// file lock.
type attempt struct {
	conn         net.Conn
	replies      chan struct{} // closed at the end
	began, ended time.Time
	overlapped   bool
	succeeded    bool
}

func openLedger(c *client.Client) *ledger {
	l := &ledger{client: c, producer: c.Producer(client.ProducerOptions{Create: true})}
	listener, err := net.Listen("unix", "ledger.sock")
	must(err)
	go func() {
		for {
			conn, err := listener.Accept()
			must(err)
			go l.follow(conn)
		}
	}()
	return l
}

func (l *ledger) follow(conn net.Conn) {
	defer conn.Close()
	a := &attempt{conn: conn, replies: make(chan struct{}, 1), began: time.Now()}
	lines := bufio.NewScanner(conn)
	if !lines.Scan() {
		return
	}
	var index int
	_, err := fmt.Sscan(lines.Text(), &index, &a.overlapped)
	must(err)
	log.Printf("job %d has started; overlapped: %v", index, a.overlapped)
	l.mu.Lock()
	l.jobs[index].attempts = append(l.jobs[index].attempts, a)
	l.mu.Unlock()
	for lines.Scan() {
		a.replies <- struct{}{}
	}
	l.mu.Lock()
	a.ended = time.Now()
	l.mu.Unlock()
	log.Printf("job %d has stopped", index)
	close(a.replies)
}

// order reports whether the handler has obeyed.
func (a *attempt) order(verb string, number int) bool {
	fmt.Fprintln(a.conn, verb, number)
	_, obeyed := <-a.replies
	return obeyed
}

// awaitEnd waits until the handler has returned or its process has gone.
func (a *attempt) awaitEnd() { <-a.replies }

// send sends a job.
func (l *ledger) send() *job {
	j := &job{}
	l.mu.Lock()
	body := strconv.Itoa(len(l.jobs))
	l.jobs = append(l.jobs, j)
	l.mu.Unlock()
	sent, err := l.producer.Send(context.Background(), &client.Message{Topic: topic, Body: []byte(body)})
	must(err)
	j.id = sent.ID
	return j
}

// start sends n jobs, and waits until their handlers run.
func (l *ledger) start(n int) []*job {
	jobs := make([]*job, n)
	for i := range jobs {
		jobs[i] = l.send()
	}
	await("the start of the jobs", func(context.Context) bool {
		return !slices.ContainsFunc(jobs, func(j *job) bool { return l.running(j) == nil })
	})
	return jobs
}

// running returns the job's newest attempt, or nil if that has ended.
func (l *ledger) running(j *job) *attempt {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(j.attempts); n > 0 && j.attempts[n-1].ended.IsZero() {
		return j.attempts[n-1]
	}
	return nil
}

// finish lets the job's handler succeed, if it runs.
func (l *ledger) finish(j *job) {
	if a := l.running(j); a != nil && a.order("finish", 0) {
		a.succeeded = true
	}
}

// hasEnded reports whether the broker knows the job as done or dead.
func (l *ledger) hasEnded(ctx context.Context, j *job) bool {
	if j.status.Ending == "" {
		if m, err := l.client.FindJob(ctx, client.JobRef{ID: j.id}); err == nil && len(m.Groups) == 1 {
			j.status, j.losses = m.Groups[0], max(j.losses, m.Groups[0].SessionLosses)
		}
	}
	return j.status.Ending != ""
}

// immediateMoves is how often the broker moves an interrupted job without a wait.
const immediateMoves = 2

// settle lets each attempt succeed until all jobs have ended, and returns the result of the trial.
func (l *ledger) settle() (r result) {
	poll(maxSettleTime, func(ctx context.Context) bool {
		r.Stranded = 0
		for _, j := range l.jobs {
			if !l.hasEnded(ctx, j) {
				r.Stranded++
			}
			l.finish(j)
		}
		return r.Stranded == 0
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	var gaps []time.Duration
	for i, j := range l.jobs {
		success := slices.IndexFunc(j.attempts, func(a *attempt) bool { return a.succeeded })
		switch {
		case j.status.Ending == client.EndingDead:
			r.Dead++
		case j.status.Ending != "" && success < 0:
			abort("job %d is %s, although no handler has succeeded", i, j.status.Ending)
		}
		if success >= 0 && success < len(j.attempts)-1 {
			r.Repeats++
		}
		r.Losses += j.losses
		r.Attempts = max(r.Attempts, len(j.attempts))
		for n := 1; n < len(j.attempts); n++ {
			before, a := j.attempts[n-1], j.attempts[n]
			if n <= immediateMoves {
				gaps = append(gaps, max(a.began.Sub(cmp.Or(before.ended, a.began)), 0))
			}
			if a.overlapped {
				r.Overlaps++
			}
		}
	}
	if r.Moves = len(gaps); r.Moves > 0 {
		slices.Sort(gaps)
		r.MedianGap, r.MaxGap = gaps[r.Moves/2], gaps[r.Moves-1]
	}
	return r
}
