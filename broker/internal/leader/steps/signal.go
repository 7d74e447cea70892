package steps

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/jsonvalue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// signal is a SIGNAL while a worker searches for its job.
type signal struct {
	*Steps
	*protocol.SignalRequest
	user  *access.User
	login request.Login

	earlier steptable.Records // of the signal that makes this one a duplicate
}

// Signal decides a SIGNAL.
func (ss *Steps) Signal(o *request.Request, r *protocol.SignalRequest) {
	r.Value = slices.Clone(r.Value) // it points into the frame
	s := &signal{Steps: ss, SignalRequest: r, user: o.User, login: o.Client.Login()}
	if o.Refused(ss.checkValue(r.Name, r.Value)) {
		return
	}
	comparesValues := o.Features&protocol.FeatureSignalValues != 0
	find := &protocol.FindMessageRequest{MessageID: r.MessageID, Handle: r.Handle, Topic: r.Topic, UniqueKey: r.UniqueKey}
	ss.FindMessageThen(o, find, &protocol.SignalAnswer{}, func(id codec.MessageID, found *node.FoundMessage) (protocol.Body, error) {
		answer, err := &protocol.SignalAnswer{}, error(nil)
		ss.Hold(func(*journal.Tx) { err = s.decide(id, found, answer) })
		if err == nil && answer.Outcome == protocol.SignalDuplicate && comparesValues {
			answer.Outcome, err = s.compareWithEarlier()
		}
		return answer, err
	})
}

// compareWithEarlier tells a repetition from a signal with another value. It reads the log, and so runs without the lock.
func (s *signal) compareWithEarlier() (protocol.SignalOutcome, error) {
	earlier, err := s.ReadStep(&history.Reader{Log: s.Log, ReadAt: s.Messages.ReadLog}, s.earlier)
	if _, temporary := errors.AsType[*protocol.TemporaryError](err); temporary {
		return 0, err
	}
	if err != nil || !jsonvalue.Equal(earlier.Value, s.Value) { // the job cannot read a lost value either
		return protocol.SignalDiffers, nil
	}
	return protocol.SignalDuplicate, nil
}

func (s *signal) decide(id codec.MessageID, found *node.FoundMessage, a *protocol.SignalAnswer) (err error) {
	topicSlot, ok := s.State.Topics.WithID(found.Topic)
	if found.State == protocol.MessageUnknown || !ok || s.Tag != "" && !found.HasTag(s.Tag) {
		return nil
	}
	topic := s.State.Topics.Name(topicSlot)
	if s.Topic != "" && s.Topic != topic {
		return nil
	}
	if err := s.login.Check(request.SignalInTopic(topic)); err != nil {
		if !request.MaySee(s.user, protocol.NamesOfTopics, topic) {
			return nil
		}
		return err
	}
	a.MessageID, a.Topic = id, topic
	sub, ok, err := s.subscription(found, topic)
	switch {
	case err != nil:
	case found.State == protocol.MessageTakenBack:
		a.Outcome = protocol.SignalEnded
	case found.State == protocol.MessageDelayed || !ok:
		a.Outcome = protocol.SignalLater
	default:
		if ending := s.EndingInGroup(sub.Slot, found); ending != protocol.EndingNone && ending != protocol.EndingDead {
			a.Outcome = protocol.SignalEnded
			break
		}
		a.Outcome, err = s.store(codec.JobPlace{Sub: sub.ID, Queue: found.Queue, Offset: found.Offset}, id)
	}
	return err
}

// subscription returns the subscription whose job gets the signal. ok is false if it does not exist yet.
func (s *signal) subscription(found *node.FoundMessage, topic string) (sub lease.Sub, ok bool, err error) {
	g, exists := s.State.Sessions.GroupNamed(cmp.Or(s.Group, topic))
	if exists {
		sub, ok = s.State.Leases.Find(g.ID, found.Topic)
	}
	reads := ok && !s.IsUnsubscribed(sub.Slot)
	if subs := s.SubsToWaitIn(found.Topic); !reads && s.Group == "" && len(subs) > 0 {
		if len(subs) > 1 {
			return sub, false, invalid("name a group, because %d groups read the topic %s", len(subs), topic)
		}
		sub = s.State.Leases.At(subs[0])
		g, _ = s.State.Sessions.GroupByID(sub.Group)
		// A job with a tag may be a task, whose own group has yet to start beside one that only audits the topic.
		// Any other job may belong to a plain handler that has not reached its first step, so its only group gets the signal.
		ok = found.HasTag("") || s.table.UsesSteps(sub.ID) || g.Rules.Assigned
	}
	if ok && g.Rules.Assigned {
		return sub, false, request.Refusal(protocol.GroupModeConflict, 0, "the group has assigned queues, so its jobs have no steps")
	}
	return sub, ok, nil
}

// store adds the signal to an open or dead job, unless an earlier signal or the time-out has won.
func (s *signal) store(job codec.JobPlace, id codec.MessageID) (protocol.SignalOutcome, error) {
	nowMs := s.DelayNowMs()
	if err := s.timeOut(job, nowMs); err != nil {
		return 0, err
	}
	d := s.table.DecideSignal(job, s.Name, s.Key, nowMs)
	if d.Outcome != protocol.SignalStored {
		s.earlier, _ = s.table.RecordsOf(job, d.Record.Hash)
		return d.Outcome, nil
	}
	err := s.checkJobLimits(job, d.Record.Op == codec.StepReplace)
	switch {
	case err != nil, d.IsAwaited: // the signal that a job waits for lets it finish, which makes room
	case s.table.Usage(job).Steps == 0:
		err = s.checkRoomBeforeStart()
	default:
		err = s.checkRoom(job)
	}
	if err != nil {
		return 0, err
	}
	need := journal.Need{
		Bytes: recordBytes + len(s.Name) + len(s.Key) + len(s.Value) + node.SmallRecordBytes, Disk: journal.ForMessages,
		What: "signals",
	}
	d.Record.ID, d.Record.Value = id, s.Value
	_, err = s.Tx.Write(need, func(tx *journal.Tx) {
		tx.Append(&d.Record)
		if s.Stats.Signals.Add(1); d.Displaces {
			s.Stats.SignalsUnread.Add(1)
			s.Later(func() {
				s.Logger.Warn("a mistyped signal is discarded, because one with another key has replaced it", "job", id.String(), "signal", s.Name)
			})
		}
	})
	s.watchEndings()
	return protocol.SignalStored, err
}

func (s *signal) checkJobLimits(job codec.JobPlace, replaces bool) error {
	const mostSignals, mostBytes = protocol.MaxJobSteps / 10, protocol.MaxJobStepBytes / 10
	if u := s.table.Usage(job); u.Signals >= mostSignals && !replaces || u.SignalBytes+uint64(len(s.Value)) > mostBytes {
		return request.Refusal(protocol.TooLarge, mostSignals, fmt.Sprintf(
			"the job has %d signals of %d bytes, and the limits are %d signals and %d bytes", u.Signals, u.SignalBytes, mostSignals, mostBytes))
	}
	return nil
}

// unreadSignals sums up the jobs that have finished with unread signals since the last warning.
type unreadSignals struct {
	jobs, signals int
	last          codec.MessageID
}

func (ss *Steps) noteUnread(id codec.MessageID, signals int) {
	ss.Stats.SignalsUnread.Add(uint64(signals))
	ss.unread = unreadSignals{ss.unread.jobs + 1, ss.unread.signals + signals, id}
}

func (ss *Steps) warnOfUnread() {
	if u := ss.unread; u.jobs > 0 {
		ss.unread = unreadSignals{}
		ss.Later(func() {
			ss.Logger.Warn("jobs have finished with unread signals", "jobs", u.jobs, "signals", u.signals, "lastJob", u.last.String())
		})
	}
}
