// Package schedules stores schedules and sends their ticks.
//
// A tick is a TICK record followed by a MESSAGE record, appended in one hold of the lock. The state therefore always
// knows the newest tick whose message is in the log, and any leader continues from there. Package state handles a log
// that a crash has cut between the two records.
package schedules

import (
	"errors"
	"maps"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

// Schedules serves the requests for schedules, and runs the loop that sends their ticks.
type Schedules struct {
	*node.Node
	Loop       background.Loop
	sender     *send.Sender
	topicToUse send.TopicSource

	plans   map[string]*plan           // by name; only Pass uses it
	dropped map[string]droppedSchedule // by name; the journal lock guards it

	sent, skipped, missed atomic.Uint64 // ticks
	overdueMs             atomic.Int64  // see the metric schedule_overdue_ms
}

// plan caches the next tick of a schedule.
type plan struct {
	of     *state.Schedule // the version of the schedule that the plan was made for
	shards *state.Shards   // the list of shards that it was made for
	isOwn  bool            // this shard sends the ticks
	times  *timetable.Timetable
	nextMs int64
	err    error // why there is no next tick
	warned bool  // a warning about this version was logged
}

// New returns the schedules of a node, with the loop stopped. topicToUse finds or creates the topic of a request.
func New(nd *node.Node, sender *send.Sender, topicToUse send.TopicSource) *Schedules {
	return &Schedules{Node: nd, sender: sender, topicToUse: topicToUse, plans: map[string]*plan{}, dropped: map[string]droppedSchedule{}}
}

// Start starts the loop.
func (sc *Schedules) Start() { sc.Loop.Start(nil, sc.Pass) }

// AddStats adds the metrics of ticks.
func (sc *Schedules) AddStats(add func(name string, value uint64)) {
	add("schedule_ticks_sent", sc.sent.Load())
	add("schedule_ticks_skipped", sc.skipped.Load())
	add("schedule_ticks_missed", sc.missed.Load())
	add("schedule_overdue_ms", uint64(sc.overdueMs.Load()))
}

// busyPause is the time until the next pass if the log has no room at the moment. It is far below the shortest interval,
// so that the tick is not missed.
const busyPause = 20 * time.Millisecond

// Pass sends all due ticks and returns the time until the next pass. It takes the lock. Passes run at every whole
// second of the wall clock, where all ticks lie, so a clock that jumps is noticed within a second.
func (sc *Schedules) Pass(run background.Run) time.Duration {
	all := new(state.Schedules)
	var shards *state.Shards
	sc.Hold(func(*journal.Tx) { all, shards = sc.State.Schedules.Copy(), sc.State.Shards() })
	maps.DeleteFunc(sc.plans, func(name string, _ *plan) bool { return all.Named(name) == nil })
	nowMs, overdueMs := sc.Clock.Wall().UnixMilli(), int64(0)
	for name, s := range all.After("") {
		if !run.Current() || sc.Stopping() {
			break
		}
		if s.Paused {
			continue
		}
		p := sc.planFor(name, s, shards)
		if !p.isOwn {
			continue
		}
		var err error
		switch {
		case p.err != nil:
			err, overdueMs = p.err, max(overdueMs, nowMs-s.AfterMs())
		case p.nextMs <= nowMs:
			if err = sc.tick(name, p, nowMs); err != nil {
				overdueMs = max(overdueMs, nowMs-p.nextMs)
			}
		case timetable.IsAhead(s.AfterMs(), nowMs):
			err = errors.New(timetable.Problem(s.AfterMs(), p.nextMs, nowMs))
			overdueMs = max(overdueMs, s.AfterMs()-nowMs)
		}
		if errors.Is(err, journal.ErrBufferFull) {
			sc.overdueMs.Store(overdueMs)
			return busyPause
		}
		if err != nil && !p.warned {
			p.warned = true
			sc.Logger.Warn("a schedule cannot send", "schedule", name, "reason", err)
		}
	}
	sc.overdueMs.Store(overdueMs)
	if all.Len() == 0 {
		return background.Never
	}
	nextSecond := time.UnixMilli(nowMs).Truncate(time.Second).Add(time.Second)
	return min(max(nextSecond.Sub(sc.Clock.Wall()), 0), time.Second)
}

func (sc *Schedules) planFor(name string, s *state.Schedule, shards *state.Shards) *plan {
	p := sc.plans[name]
	if p != nil && p.of == s && p.shards == shards {
		return p
	}
	p = &plan{of: s, shards: shards, isOwn: shards.Owns(s)}
	if p.times, p.err = timetable.New(string(s.Cron), string(s.Zone), s.EveryMs); p.err == nil {
		if p.nextMs = p.times.Next(s.AfterMs()); p.nextMs == 0 {
			p.err = errors.New("it has no further tick")
		}
	}
	sc.plans[name] = p
	return p
}

// tick sends or skips the newest due tick of a schedule. After an error the tick stays due. It takes the lock.
func (sc *Schedules) tick(name string, p *plan, nowMs int64) error {
	s := p.of
	tickMs, missed := p.times.Newest(p.nextMs, nowMs)
	m, err := messageOf(s, tickMs)
	if err != nil {
		return err
	}
	rec := codec.Tick{TickState: s.Current, Name: s.Name}
	rec.TickMs, rec.Missed = tickMs, rec.Missed+missed
	previous, replaced := sc.previousJob(s, m), false
	sc.Hold(func(*journal.Tx) {
		if replaced = sc.State.Schedules.Named(name) != s || sc.State.Shards() != p.shards; !replaced {
			err = sc.appendTick(s, &rec, m, previous)
		}
	})
	if replaced || err != nil {
		return err
	}
	at := time.UnixMilli(tickMs).UTC()
	if sc.missed.Add(missed); missed > 0 {
		sc.Logger.Warn("a schedule has missed ticks, because the broker could not send or its clock jumped ahead",
			"schedule", name, "missed", missed, "from", time.UnixMilli(p.nextMs).UTC(), "continues_at", at)
	}
	if rec.Sent > s.Current.Sent {
		sc.sent.Add(1)
		return nil
	}
	if sc.skipped.Add(1); s.Current.TickMs == s.Current.SentMs { // log only the first of a series
		sc.Logger.Info("a schedule skips ticks while its previous job is open", "schedule", name, "from", at)
	}
	return nil
}

// maySkip reports whether the next tick of a schedule depends on its previous job. A tick has no unique key, so a tag that is
// unique until its job has ended implies SkipIfOpen. It needs the lock.
func (sc *Schedules) maySkip(s *state.Schedule) bool {
	rule, ok := sc.State.Topics.StoredUniqueRule(s.Topic, string(codec.Tag(s.Message)))
	return s.Current.SentMs != 0 && (s.SkipIfOpen || ok && rule.Until == protocol.UniqueUntilEnded)
}

func previousMessage(s *state.Schedule) state.MessageName {
	return state.MessageName{Topic: s.Topic, Queue: s.Current.Queue, Offset: s.Current.Offset}
}

// previousJob reads the tag and the start deadline of a schedule's previous job, which may differ from those of its
// next message m. It reads nothing if no group has the job open. It takes the lock.
func (sc *Schedules) previousJob(s *state.Schedule, m *send.Message) dedup.Job {
	guess, open := dedup.Job{TagHash: m.TagHash}, false
	sc.Hold(func(*journal.Tx) { open = sc.maySkip(s) && sc.State.IsOpen(previousMessage(s), m.TagHash) })
	if open {
		if job, ok := sc.ReadJob(previousMessage(s)); ok {
			return job
		}
	}
	return guess
}

// appendTick completes rec and appends it, followed by m unless the tick is skipped.
func (sc *Schedules) appendTick(s *state.Schedule, rec *codec.Tick, m *send.Message, previous dedup.Job) error {
	need := journal.Need{
		Bytes: node.SmallRecordBytes + len(m.Payload), Disk: journal.ForMessages,
		What: "messages",
	}
	if !sc.SegmentReady(int64(need.Bytes), 0) || sc.Index.DirtyFree() <= 0 {
		return journal.ErrBufferFull
	}
	topics := sc.State.Topics
	slot := topics.SlotOf(s.Topic)
	_, err := sc.Tx.Write(need, func(tx *journal.Tx) {
		if sc.maySkip(s) && sc.State.StandsFor(previousMessage(s), previous, m.TagHash, sc.Now()) {
			rec.Skipped++
			tx.Append(rec)
			return
		}
		rec.Sent++
		rec.SentMs, rec.Queue = rec.TickMs, sc.sender.QueueFor(slot, m)
		rec.Offset = topics.Queue(topics.QueuesOf(slot)[rec.Queue]).Next
		tx.Append(rec)
		sc.sender.StoreIn(slot, rec.Queue, m)
	})
	return err
}

// messageOf returns the message of one tick.
func messageOf(s *state.Schedule, tickMs int64) (*send.Message, error) {
	var v codec.View
	if err := v.Parse(s.Message); err != nil {
		return nil, err
	}
	m := v.Message()
	m.Properties = append(m.Properties, codec.Property{Name: codec.PropertySchedule, Value: string(s.Name)},
		codec.Property{Name: codec.PropertyTick, Value: strconv.FormatInt(tickMs, 10)})
	if codec.StartWithin(s.Message) != 0 { // see codec.DueTick
		m.Delayed, m.Calendar, m.DeliverAt = true, true, uint64(tickMs)
	}
	return send.NewMessage(&m)
}
