package leader

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A PULL reads from an offset in a queue that the session owns. Like a POP, it waits among the subscription's waiting
// pops, and its bodies are read without the lock. Unlike a POP, it grants no lease and writes no record.

// pullTerms holds the arguments of a PULL and the fields of its answer other than the messages.
type pullTerms struct {
	on      bool // the pop is a PULL
	queue   uint16
	damaged uint32
	moveMs  uint32
	claim   uint64
	offset  uint64 // the next offset to read
	end     uint64 // the visible end of the queue
}

func readPull(o *Request, b []byte) error {
	r, err := request.Decode[protocol.PullRequest](&o.Request, b)
	if err != nil {
		return err
	}
	if err := r.Validate(); err != nil {
		return err
	}
	if r.Blocks && o.Version < protocol.BlocksVersion {
		return errBlocksNeedVersion
	}
	w := o.newPop(r.Session, r.Max, r.MaxBytes, r.AwaitMs)
	w.takesBlocks = r.Blocks
	w.pull = pullTerms{on: true, queue: r.Queue, claim: r.Claim, offset: r.Offset}
	return nil
}

// handlePull decides a PULL, or has it wait.
func (ps *pops) handlePull(o *Request) {
	o.Deferred = ps.openPull(o, o.Args.(*protocol.PullRequest)) && !ps.beginPop(o.Pop)
}

// openPull resolves the names in a PULL, and supersedes an earlier PULL that waits on the same queue.
func (ps *pops) openPull(o *Request, r *protocol.PullRequest) bool {
	w := o.Pop
	s, n, sub, ok := ps.shares.Member(&o.Request, r.Session, r.Topic)
	commits := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState, What: "offsets"} // they follow a pull
	if !ok || ps.Stopping() && o.Refused(node.ErrStopping) || o.Refused(ps.Tx.Admit(commits)) ||
		!node.HasQueue(&o.Request, int(r.Queue), ps.State.Leases.Queues(sub)) {
		return false
	}
	w.sessSlot, w.group, w.topic, w.sub, w.subID = s.Slot, s.Group, n.Topic, sub, ps.State.Leases.At(sub).ID
	ps.subs.pullBegins(sub, r.Queue)
	for _, other := range ps.waiting.OfSession(s.Slot) {
		if other.pull.on && other.sub == sub && other.pull.queue == r.Queue {
			ps.refuseWith([]*Pop{other},
				request.Refusal(protocol.Superseded, 0, "a later pull of the same queue has replaced this one"))
			break // there is one at most
		}
	}
	return true
}

// tryPull gives w the messages that its queue has now.
func (ps *pops) tryPull(w *Pop, nowMs int64) waitlist.Outcome {
	n := assign.Name{Group: w.group, Topic: w.topic}
	answer := func(status protocol.Status) waitlist.Outcome {
		w.Status, w.Gate = status, ps.Log.Appended()
		w.result.Rows = w.result.Rows[:0]
		return waitlist.Granted
	}
	if reason, owns := ps.shares.Ownership(n, w.pull.queue, w.session, w.pull.claim); !owns {
		w.refusal = protocol.ErrorBody{Message: "the session does not own the queue under this claim", Reason: reason}
		return answer(protocol.NotOwner)
	}
	queueSlot := ps.State.Topics.SlotOfQueue(w.topic, w.pull.queue)
	w.pull.end = ps.VisibleEnd(queueSlot)
	if w.pull.moveMs = ps.shares.MoveLeftMs(n, w.pull.queue); w.pull.moveMs > 0 {
		return answer(protocol.Empty)
	}
	if why := holdup.OfPull(ps.subs.groupFacts(w.sub, w.group, nowMs)); why != 0 {
		ps.subs.park(w.sub, why)
		return waitlist.Nothing
	}
	outcome := ps.planner.planPull(w, queueSlot)
	switch outcome {
	case waitlist.Granted:
		w.Status = protocol.OK
		w.Gate = max(ps.sessions.bySlot[w.sessSlot].gate, ps.subs.bySlot[w.sub].gate, ps.shares.Gate(n), ps.Tx.EpochGate)
		ps.Stats.Pulled.Add(uint64(len(w.result.Rows)))
	case waitlist.Nothing:
		ps.subs.markExhausted(w.sub, w.pull.queue)
	case waitlist.IndexLoading:
		ps.waiting.AwaitIndex(w.sub)
	}
	return outcome
}

// planPull selects the next messages of a queue for a PULL, as far as the index is in memory.
func (pl *planner) planPull(w *Pop, queueSlot uint32) waitlist.Outcome {
	table, res, q := pl.State.Leases, &w.result, w.pull.queue
	res.Rows, res.HasCheckpoints, res.Checkpoints = res.Rows[:0], false, nil
	ahead, bytes := table.Position(w.sub, q).Ahead > 0, 0
	offset := max(w.pull.offset, pl.State.Topics.Queue(queueSlot).Begin)
	topic, nothing := pl.topicOf(w.sub, pl.State.Topics.SlotOf(w.topic)), waitlist.Nothing
	for passed := 0; offset < w.pull.end && len(res.Rows) < w.max; offset++ {
		if passed >= skipSlice {
			nothing = waitlist.Searching
			break
		}
		entry, v := topic.Entry(q, offset)
		if v == pick.NotLoaded {
			nothing = waitlist.IndexLoading
			break
		}
		if v == pick.EntryLost {
			pl.indexHole(w, q, offset)
			break
		}
		if v != pick.Deliverable || ahead && table.Known(w.sub, q, offset) {
			passed++
			pl.noteRead(w.sub, entry.Position)
			continue
		}
		size := codec.Padded(int(entry.Size))
		if len(res.Rows) > 0 && bytes+size > w.maxBytes {
			break
		}
		bytes += size
		res.Rows = append(res.Rows, encoder.Row{
			Offset: offset, Position: entry.Position, Size: entry.Size, Flags: entry.Flags, Queue: q,
		})
		pl.noteRead(w.sub, entry.Position)
	}
	w.pull.offset = max(w.pull.offset, offset)
	if len(res.Rows) > 0 {
		return waitlist.Granted
	}
	return nothing
}
