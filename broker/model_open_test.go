package broker

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// This file models LIST_OPEN and CHANGE_OPEN.

// isRetrying reports whether a message waits for its next attempt. e may be nil.
func (m *model) isRetrying(e *modelEntry) bool {
	return e != nil && e.state == modelRequeued && e.endMs > m.fineMs
}

// awaitsRetry reports whether a message is retrying, or would be if its back-off had not passed. e may be nil.
func (m *model) awaitsRetry(e *modelEntry) bool {
	switch {
	case e == nil || e.state != modelRequeued:
		return false
	case m.isRetrying(e):
		return true
	case e.endReason != protocol.ReasonReleased || e.unseen:
		return e.counts.failures+e.counts.expiries+e.counts.losses > 0
	case e.revoked:
		return e.stalled
	}
	return e.lastChange == modelFail || e.lastChange == modelPostpone && e.endMs > e.sinceMs
}

// isOpenIn reports whether a group still has to finish a message.
func (m *model) isOpenIn(sub *modelSub, topic string, at modelPlace) bool {
	if e := sub.entries[at]; e != nil {
		return e.state == modelRequeued || e.state == modelLeased && !e.cancelled
	}
	t := m.topics[topic]
	return at.offset >= t.begins[at.queue] && sub.isNew(at, &t.queues[at.queue][at.offset])
}

// listOpen compares all pages of a LIST_OPEN with the model, and returns a request that names the listed messages.
func (d *lockstep) listOpen(req protocol.ListOpenRequest) *protocol.ChangeOpenRequest {
	group, topic := req.Page.Group, req.Page.Topic
	change := &protocol.ChangeOpenRequest{Messages: protocol.DeadRequest{Group: group, Topic: topic}}
	sub := d.m.groups[group].subs[topic]
	var reported, want []string
	for more := true; more; {
		var got protocol.ListOpenAnswer
		a := d.request(protocol.OpListOpen, &req)
		if err := got.Decode(a.body); a.Status != protocol.OK || err != nil {
			d.fail("LIST_OPEN: %s, %v", a.Status, err)
		}
		for _, x := range got.Rows {
			at := modelPlace{x.Queue, x.Offset}
			if sub.entries[at] == nil && !sub.accepts(&d.m.topics[topic].queues[at.queue][at.offset]) && !req.Retrying {
				continue // it was blocked before the filter changed, and the next pop skips it
			}
			reported = append(reported, fmt.Sprint(at, x.MessageID, x.LeftMs, x.Failures))
			change.Sub = got.Sub
			change.Messages.Entries = append(change.Messages.Entries,
				protocol.DeadRef{Queue: x.Queue, Offset: x.Offset, Token: x.Token})
		}
		more, req.Page.From = got.More, got.Next
	}
	for q, queue := range d.m.topics[topic].queues {
		for offset, x := range queue {
			at := modelPlace{uint16(q), uint64(offset)}
			e, leftMs, failures := sub.entries[at], int64(0), 0
			if !d.m.isOpenIn(sub, topic, at) || req.Retrying && !d.m.awaitsRetry(e) ||
				req.Tag != "" && x.tag != req.Tag || req.OrderKey != "" && x.key != req.OrderKey {
				continue
			}
			if e != nil {
				failures = e.counts.failures
			}
			if d.m.isRetrying(e) {
				leftMs = e.endMs - d.m.fineMs
			}
			want = append(want, fmt.Sprint(at, [16]byte(x.id), leftMs, failures))
		}
	}
	d.wantEqual("open messages", reported, want)
	return change
}

// stepOpen lists retrying or open messages, and retries or cancels them. Time may pass in between, and the request may
// be repeated.
func (d *lockstep) stepOpen(group string) {
	for _, topic := range d.topics {
		if d.m.groups[group].subs[topic] == nil {
			continue
		}
		change := one(d.rnd, protocol.RetryNow, protocol.RetryNow, protocol.CancelRetrying, protocol.CancelOpen)
		list := protocol.ListOpenRequest{
			Page:     protocol.ListDeadRequest{Group: group, Topic: topic, Max: uint16(one(d.rnd, 1, 3, 1000))},
			Retrying: change != protocol.CancelOpen,
		}
		if !list.Retrying {
			list.Tag, list.OrderKey = one(d.rnd, d.tags...), one(d.rnd, "", "a", "b")
		}
		req := d.listOpen(list)
		if req.Change = change; len(req.Messages.Entries) == 0 {
			continue
		}
		req.Messages.Entries = req.Messages.Entries[:min(len(req.Messages.Entries), 1+d.rnd.IntN(8))]
		if d.rnd.IntN(4) == 0 {
			d.tick(500)
			d.awaitIdle()
		}
		for range one(d.rnd, 1, 1, 2) {
			d.changeOpen(req)
			d.awaitIdle()
		}
	}
}

func (d *lockstep) changeOpen(req *protocol.ChangeOpenRequest) {
	group, topic := req.Messages.Group, req.Messages.Topic
	d.logf("CHANGE_OPEN %d of %v of %s in %s", req.Change, req.Messages.Entries, group, topic)
	a := d.request(protocol.OpChangeOpen, req)
	if d.exceedsUnsettledLimit(a) {
		return
	}
	sub := d.m.groups[group].subs[topic]
	var want []protocol.Status
	d.m.event++
	for _, x := range req.Messages.Entries {
		at := modelPlace{x.Queue, x.Offset}
		e := sub.entries[at]
		if !d.m.isOpenIn(sub, topic, at) || req.Change != protocol.CancelOpen && (!d.m.awaitsRetry(e) || e.token != x.Token) {
			want = append(want, protocol.Stale)
			continue
		}
		want = append(want, protocol.OK)
		d.coverage[fmt.Sprint("CHANGE_OPEN ", req.Change)]++
		switch {
		case req.Change == protocol.RetryNow && !d.m.isRetrying(e):
			d.coverage["early retries of jobs that are ready"]++
		case req.Change == protocol.RetryNow:
			e.endMs, e.readyEvent = e.sinceMs, d.m.event
		case e == nil:
			sub.entries[at] = &modelEntry{}
			d.m.discard(sub.entries[at])
		case e.state == modelLeased && d.m.countsAgainstKey(d.m.groups[group], topic, at):
			e.cancelled = true
		default:
			d.m.discard(e)
		}
	}
	var got protocol.DeadAnswer
	if err := got.Decode(a.body); a.Status != protocol.OK || err != nil {
		d.fail("CHANGE_OPEN: %s, %v", a.Status, err)
	}
	d.wantEqual("CHANGE_OPEN", got.Results, want)
}
