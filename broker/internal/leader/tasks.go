package leader

import (
	"crypto/sha256"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file feeds the counts per task (package tasks) with declarations, postponements and suspensions.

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
