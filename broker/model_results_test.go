package broker

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// This file models results. The ack that makes a job done stores its result, and no other ack does. A result stays through
// resets until the job runs again, and goes with its subscription.

// withResults turns half of the ACKs into a FINISH in which most entries have a result. results has an element for each
// entry, which is empty if the entry has no result.
func (d *lockstep) withResults(ack *protocol.AckRequest) (code protocol.Opcode, request protocol.Body, results []string) {
	results = make([]string, len(ack.Entries))
	if d.resultRnd.IntN(2) == 0 {
		return protocol.OpAck, ack, results
	}
	finish := &protocol.FinishRequest{Session: ack.Session}
	for i, x := range ack.Entries {
		entry := protocol.FinishEntry{Receipt: x.Receipt, Duplicate: x.Duplicate}
		if d.resultRnd.IntN(4) > 0 {
			results[i] = fmt.Sprint("result ", d.resultRnd.Uint32())
			entry.ResultKind, entry.Result = protocol.ResultStored, []byte(results[i])
		}
		finish.Entries = append(finish.Entries, entry)
	}
	return protocol.OpFinish, finish, results
}

// finish is ack for an entry with a result, which may be empty for none.
func (m *model) finish(s *modelSession, r modelReceipt, result string) protocol.SettleResult {
	if !r.authentic {
		return m.ack(s, r)
	}
	sub, e, _ := m.find(r)
	stores := e == nil || e.state != modelFinished
	answer := m.ack(s, r)
	if !stores || answer.Status != protocol.OK {
		return answer
	}
	if _, replaces := sub.results[r.at]; replaces || result != "" {
		sub.results = maps.Clone(sub.results) // clones of the model share the map
		if sub.results == nil {
			sub.results = map[modelPlace]string{}
		}
		sub.results[r.at] = result
	}
	return answer
}

// compareResults asks for a few jobs of each subscription, and checks their states, endings and results.
func (d *lockstep) compareResults() {
	for _, group := range d.groups {
		for _, topic := range d.topics {
			sub, queues := d.m.groups[group].subs[topic], d.m.topics[topic].queues
			q := d.resultRnd.IntN(len(queues))
			begin := d.m.topics[topic].begins[q]
			if sub == nil || uint64(len(queues[q])) == begin {
				continue
			}
			at := modelPlace{uint16(q), begin + d.resultRnd.Uint64N(uint64(len(queues[q]))-begin)}
			d.compareResult(group, topic, sub, at, &queues[q][at.offset])
		}
	}
}

func (d *lockstep) compareResult(group, topic string, sub *modelSub, at modelPlace, message *modelMessage) {
	var got protocol.WaitAnswer
	one(d.resultRnd, d.conns...).ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: message.id, Topic: topic, Group: group}, &got)
	if got.State == protocol.JobUnknown { // retention has deleted its segment
		return
	}
	want, stored := sub.results[at]
	allowed := d.allowedEndings(sub, at, message)
	if stored && (slices.Contains(allowed, protocol.EndingSkipped) || slices.Contains(allowed, protocol.EndingUnknown)) {
		allowed = []protocol.Ending{protocol.EndingDone} // the result proves the ack
	}
	if !slices.Contains(allowed, got.Ending) {
		d.fail("WAIT reports the ending %d for %s%v in %s, want one of %v", got.Ending, topic, at, group, allowed)
	}
	d.compareState(group, topic, at, &got)
	notRunAgain := got.Ending == protocol.EndingNone && !d.hasRunSinceReset(group, topic, at)
	if stored = want != "" && (got.Ending == protocol.EndingDone || notRunAgain); !stored {
		want = ""
	}
	if stored && got.ResultKind == protocol.ResultLost && d.e.Log().First() > 0 { // retention has deleted its segment
		return
	}
	if string(got.Result) != want || stored != (got.ResultKind == protocol.ResultStored) {
		d.fail("the result of %s%v in %s is %q of kind %d, want %q", topic, at, group, got.Result, got.ResultKind, want)
	}
	d.coverage[fmt.Sprint("jobs with a result: ", stored)]++
}

// hasRunSinceReset reports whether an open job was delivered after the latest reset of its queue. The lockstep test
// compares the table's leases with the model elsewhere.
func (d *lockstep) hasRunSinceReset(group, topic string, at modelPlace) (ran bool) {
	d.e.node.Hold(func(tx *journal.Tx) {
		g, _ := tx.State.Sessions.GroupNamed(group)
		slot, _ := tx.State.Topics.Named(topic)
		sub, _ := tx.State.Leases.Find(g.ID, tx.State.Topics.At(slot).ID)
		ran = tx.State.Leases.Look(sub.Slot, at.queue, at.offset).Token > tx.State.Leases.ResetToken(sub.Slot, at.queue)
	})
	return ran
}
