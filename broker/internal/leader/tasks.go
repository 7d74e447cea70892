package leader

import (
	"crypto/sha256"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file feeds the counts per task (package tasks) with declarations, deliveries, postponements and suspensions.

// declaration is a decoded DECLARE_TASKS.
type declaration struct {
	protocol.DeclareTasksRequest
	digest [sha256.Size]byte
}

// Decode reads the request and computes its digest, without the lock.
func (d *declaration) Decode(b []byte) error {
	err := d.DeclareTasksRequest.Decode(b)
	if err == nil {
		d.digest = tasks.Digest(d.DeclareTasksRequest)
	}
	return err
}

// DeclaredTopic returns the topic of a DECLARE_TASKS, for the check of rights.
func (o *Request) DeclaredTopic() string { return o.Args.(*declaration).Topic }

// declareTasks notes the tasks that a session can run.
func (ss *sessions) declareTasks(o *request.Request, r *declaration) {
	s, ok := ss.LiveSession(o, r.Session)
	if !ok {
		return
	}
	if slot, ok := ss.Topic(o, r.Topic); ok {
		ss.Tasks.Declare(tasks.Key{Group: s.Group, Topic: ss.State.Topics.At(slot).ID}, &r.DeclareTasksRequest, r.digest, ss.NowMs())
	}
}

// notePostponement counts a postponement, and keeps its reason, which has the fingerprint print.
func (ls *leases) notePostponement(sub uint32, x *codec.ChangeEntry, reason string, print uint64) {
	ls.CountForTask(&codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset}, tasks.Event{Outcome: tasks.Postponed, Text: reason})
	if reason != "" {
		ls.Reasons.Add(sub, x.Queue, x.Offset, x.Token, tasks.Reason{Text: reason, Print: print})
	}
}

// noteSuspension times the attempt, because a job with steps may do all its work before it waits.
func (ls *leases) noteSuspension(sub uint32, x *codec.ChangeEntry) {
	ls.CountForTask(&codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset}, tasks.Event{Outcome: tasks.Suspended})
}

// maxSampledStarts is how many jobs of one pop have their wait time measured. Measuring all jobs of a large pop would
// add a twentieth to its CPU time, and they have usually waited about equally long.
const maxSampledStarts = 4

// chooseSample selects the rows sampled, sampled+stride and so on, each of which stands for stride rows. The first one
// changes from one pop to the next, so that a pattern in the order of tasks favors none of them.
func (res *popResult) chooseSample() {
	res.stride = max((len(res.rows)+maxSampledStarts-1)/maxSampledStarts, 1)
	res.sampled = int(res.token % uint64(res.stride))
}

func (res *popResult) isSampled(row int) bool {
	return uint32(row)%uint32(res.stride) == uint32(res.sampled)
}

// noteStart notes the delivery of a job if its verified record has a tag.
func (en *encoder) noteStart(w *Pop, row *popRow, record, payload []byte) {
	tag, res := codec.Tag(payload), &w.result
	if len(tag) == 0 || w.pull.on {
		return
	}
	s := tasks.Start{Tag: tag, First: row.attempts <= 1 && !row.resumed}
	if s.First {
		s.VisibleMs = en.VisibleMs(record, row.flags)
	}
	res.starts = append(res.starts, s)
}

// countStarts counts the noted deliveries, unless the answer was encoded before.
func (en *encoder) countStarts(w *Pop, nowMs int64) {
	if res := &w.result; len(res.starts) > 0 && w.repeats == 0 && res.counted != res.token {
		res.counted = res.token
		en.Tasks.Started(tasks.Key{Group: w.group, Topic: w.topic}, res.starts, uint64(res.stride), nowMs, en.DelayNowMs())
	}
}

// forgetStarts drops the references to the answer's buffer.
func (res *popResult) forgetStarts() {
	clear(res.starts)
	res.starts, res.heads = res.starts[:0], res.heads[:0]
}
