package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// handling describes how a load sends its messages and how its consumers handle them.
type handling struct {
	// awaitAnswers makes each producer wait for the answer to a message before it sends the next. The sends are then
	// the main lane.
	awaitAnswers bool

	ordered   bool // the group handles the messages of each order key one at a time
	workers   int  // concurrent handlers per consumer
	prefetch  int
	invisible time.Duration // the length of a lease; 0 for the group's default
	// work returns how long a handler works on a message. If it is nil, handlers return at once. Every pauseEvery, all
	// handlers of a consumer stall for pause, as in a garbage collection. Zero means no pauses.
	work              func(*rand.Rand) time.Duration
	pause, pauseEvery time.Duration
	// patience is how long the run waits for the last ack after the last send.
	patience time.Duration
}

// A body begins with the start of its latency, in ns since the run began, and its number. It ends with a CRC-32C of all
// earlier bytes.
const (
	loadHead = 16
	loadTail = 4
)

// load is the state of a run that sends messages at a fixed rate and handles them with client.Consumer, as applications
// do. It tracks each message by its number until it is acked.
type load struct {
	*Run
	handling

	sending, toHandler, hold *Lane

	pace         *pacer // says only when to skip a message, because each producer has its own share
	sent, unsent atomic.Uint64
	first        rig.FirstError

	total  int // the number of messages to send
	ledger loadLedger

	settled, redelivered, duplicates, handovers, twice, corrupt atomic.Uint64

	lastFirst atomic.Int64 // the time of the latest first delivery, in ns since the start

	allSent atomic.Bool
	ended   context.CancelFunc
}

// load runs a load with the run's settings, and adds its results to the report.
func (run *Run) load(ctx context.Context, h handling) error {
	if run.Rate < 1 || run.Duration <= 0 || h.workers < 1 || h.prefetch < 0 {
		return &SettingError{errors.New("--rate, --duration, --workers or --prefetch is too small")}
	}
	if err := run.useSource(loadHead + loadTail); err != nil {
		return err
	}
	if len(run.FileMessages) > 0 {
		run.Note("each body has %d more bytes than in the file, by which it is timed and verified", loadHead+loadTail)
	}
	if !h.awaitAnswers { // SendAsync forms batches
		run.doubtRepeats(codec.MaxBlockMembers)
	}
	run.Batch = 1
	l := &load{Run: run, handling: h}
	if h.awaitAnswers { // the first lane is the top level of the JSON report
		l.sending, l.toHandler = run.Lane("send", true), run.Lane("send_to_handler", false)
	} else {
		l.toHandler, l.sending = run.Lane("send_to_handler", true), run.Lane("send", false)
	}
	l.hold = run.Lane("receive_to_ack", false)
	producers, err := run.dialAll(ctx, "leasemq bench", run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(producers)
	consumers, err := run.dialAll(ctx, "leasemq bench", run.Consumers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(consumers)
	// The group starts at the current end of the topics.
	sessions, err := run.subscribe(ctx, consumers[:1], run.topics(), run.Group, run.Queues)
	if sessions != nil {
		defer cleanUpGroup(ctx, producers[0], run.Group, nil)
	}
	for _, s := range sessions {
		err = errors.Join(err, s.Close(ctx))
	}
	if err != nil {
		return err
	}
	if h.ordered {
		if err := consumers[0].UpdateGroupWith(ctx, run.Group, client.GroupOptions{Ordered: true}); err != nil {
			return fmt.Errorf("bench: group %s: %w", run.Group, err)
		}
	}
	run.source.toShard = isShard(ctx, producers[0])
	l.total = dueBy(run.Rate, run.WarmUp+run.Duration)
	l.ledger = newLoadLedger(l.total)
	before := run.footprint(ctx, producers[0])
	if err := l.run(ctx, producers, consumers); err != nil {
		return err
	}
	run.reportBytes(ctx, producers[0], before, l.sent.Load(), l.settled.Load())
	return nil
}

func (l *load) run(ctx context.Context, producers, consumers []*client.Client) error {
	working, ended := context.WithCancel(ctx)
	defer ended()
	l.ended = ended
	l.Begin(loadLead) // start the consumers before the first message is due
	l.pace = l.pacer()
	takers := make([]*loadTaker, max(len(consumers), l.Topics))
	var taking, sending sync.WaitGroup
	for i := range takers {
		takers[i] = newLoadTaker(l, i, consumers[i%len(consumers)])
		taking.Go(func() { takers[i].consume(working) })
		taking.Go(func() { takers[i].pauses(working) })
	}
	for i, c := range producers {
		sending.Go(func() {
			if p := c.Producer(l.producerOptions()); l.awaitAnswers {
				l.sendAndWait(working, i, p)
			} else {
				l.send(working, i, p.NewSendGroup())
			}
		})
	}
	sending.Wait()
	l.sending.End(time.Now())
	if working.Err() == nil {
		allDue := l.dueTime(uint64(l.total))
		l.sending.End(allDue)
		l.toHandler.End(allDue)
	}
	l.allSent.Store(true)
	l.checkEnd()
	select {
	case <-working.Done():
	case <-time.After(l.patience):
		ended()
	}
	l.toHandler.End(l.began.Add(time.Duration(l.lastFirst.Load())))
	l.hold.End(time.Now())
	taking.Wait()
	l.report(takers, l.first.Get() != nil || ctx.Err() != nil)
	if err := l.first.Get(); err != nil {
		return err
	}
	return ctx.Err()
}

// loadLead is how long the consumers run before the first message is due.
const loadLead = 200 * time.Millisecond

// sendTick is the shortest sleep of a sender that does not wait for answers. It bounds the cost of waking up.
const sendTick = 250 * time.Microsecond

func sleepAtLeastOneTick(ctx context.Context, d time.Duration) error {
	return rig.Sleep(ctx, max(d, sendTick))
}

// sendGroup is a *client.SendGroup, except in tests.
type sendGroup interface {
	SendAsync(context.Context, *client.Message, func(client.SendResult, error)) error
	Wait(context.Context) error
}

// numbersOf yields a producer's share of the messages, which is every Producers-th one, except those for which it is
// too late.
func (l *load) numbersOf(producer int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for number := producer; number < l.total; number += l.Producers {
			switch now := time.Now(); {
			case l.pace.skips(now, uint64(number)):
			case l.pace.isOver(now):
				l.unsent.Add(uint64((l.total - number + l.Producers - 1) / l.Producers))
				return
			case !yield(number):
				return
			}
		}
	}
}

// send sends this producer's share of the messages, each at its due time.
func (l *load) send(ctx context.Context, producer int, sends sendGroup) {
	var message client.Message
	record, topics := l.sending.Recorder(), l.topics()
	timer := rig.SendTimer{Sleep: sleepAtLeastOneTick}
	for number := range l.numbersOf(producer) {
		due := l.dueTime(uint64(number))
		start, err := timer.Wait(ctx, due)
		if err != nil {
			return
		}
		l.prepare(&message, topics, start, number)
		if err := sends.SendAsync(ctx, &message, l.answered(record, due, start)); err != nil {
			if ctx.Err() == nil {
				record.Fail(1)
				l.fail(fmt.Errorf("bench: send: %w", err))
			}
			return
		}
	}
	_ = sends.Wait(ctx) // the callbacks have recorded the failures
}

// sendAndWait is like send, but waits for each answer. A message that is overdue by then is sent at once.
func (l *load) sendAndWait(ctx context.Context, producer int, p *client.Producer) {
	var message client.Message
	record, topics := l.sending.Recorder(), l.topics()
	var timer rig.SendTimer
	for number := range l.numbersOf(producer) {
		due := l.dueTime(uint64(number))
		start, err := timer.Wait(ctx, due)
		if err != nil {
			return
		}
		l.prepare(&message, topics, start, number)
		result, err := p.Send(ctx, &message)
		if ctx.Err() != nil {
			return
		}
		l.answered(record, due, start)(result, err)
		if err != nil {
			l.ended()
			return
		}
	}
}

// prepare overwrites m with the source's next message, and puts its body between a head and a tail. It reuses m.Body.
func (l *load) prepare(m *client.Message, topics []string, start time.Time, number int) {
	buffer := m.Body[:0]
	l.source.take(m)
	size := loadHead + len(m.Body) + loadTail
	buffer = slices.Grow(buffer, size)[:size]
	copy(buffer[loadHead:], m.Body)
	seal(buffer, start.Sub(l.began), uint64(number))
	m.Topic, m.Body = topics[number%len(topics)], buffer
}

func (l *load) dueTime(number uint64) time.Time { return l.began.Add(dueAt(number, l.Rate)) }

// answered returns the callback for the answer to a message. Its latency counts from start.
func (l *load) answered(record *Recorder, due, start time.Time) func(client.SendResult, error) {
	return func(_ client.SendResult, err error) {
		if err != nil {
			record.Fail(1)
			l.first.Set(fmt.Errorf("bench: send: %w", err))
			return
		}
		record.Record(due, time.Since(start), 1)
		l.sent.Add(1)
	}
}

// fail ends the run with err.
func (l *load) fail(err error) {
	l.first.Set(err)
	l.ended()
}

// seal writes the head and the tail of a body in place. The buffer can be reused, because SendAsync copies it.
func seal(body []byte, start time.Duration, number uint64) {
	binary.LittleEndian.PutUint64(body, uint64(start))
	binary.LittleEndian.PutUint64(body[8:], number)
	tail := len(body) - loadTail
	binary.LittleEndian.PutUint32(body[tail:], codec.Checksum(0, body[:tail]))
}

// open parses a body. ok is false if the body is damaged or does not belong to this run.
func (l *load) open(body []byte) (start time.Duration, number uint64, ok bool) {
	tail := len(body) - loadTail
	if tail < loadHead || binary.LittleEndian.Uint32(body[tail:]) != codec.Checksum(0, body[:tail]) {
		return 0, 0, false
	}
	number = binary.LittleEndian.Uint64(body[8:])
	return time.Duration(binary.LittleEndian.Uint64(body)), number, number < uint64(l.total)
}

// checkEnd ends the run once all messages are sent and all confirmed ones are acked.
func (l *load) checkEnd() {
	if l.allSent.Load() && l.settled.Load() >= l.sent.Load() {
		l.ended()
	}
}

func (l *load) report(takers []*loadTaker, aborted bool) {
	var renewals, lost, sessions uint64
	for _, t := range takers {
		stats := t.consumer.Stats()
		renewals += stats.Renewals
		lost += stats.LeasesLost
		sessions += stats.Sessions
	}
	sent, settled := l.sent.Load(), l.settled.Load()
	l.Count("sent", sent)
	l.Count("settled", settled)
	l.Count("redelivered", l.redelivered.Load())
	l.Count("duplicates_handled", l.duplicates.Load())
	l.Count("hand_overs", l.handovers.Load())
	l.Count("renewals", renewals)
	l.Count("leases_lost", lost)
	l.Count("sessions", sessions)
	open := sent - min(settled, sent)
	if aborted { // the run did not wait for them, so they are not lost
		l.Count("cut_off", open)
		open = 0
	}
	l.MustBeZero("unsent", l.unsent.Load())
	l.MustBeZero("lost", open)
	l.MustBeZero("settled_twice", l.twice.Load())
	l.MustBeZero("corrupt", l.corrupt.Load())
	l.MustBeZero("send_errors", l.sending.rate().Errors)
	hold := l.hold.rate()
	l.Extra("scheduled_per_s", l.Rate)
	l.Extra("workers", l.workers)
	l.Extra("receive_to_ack_p50_us", hold.P50)
	l.Extra("receive_to_ack_p99_us", hold.P99)
	l.Extra("receive_to_ack_max_us", hold.Max)
}
