package broker

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The steps in this file are the requests of producers and consumers. Each compares its answers with the model.

// Sending

func (d *lockstep) stepSend() { d.sendTo(one(d.rnd, d.topics...)) }

func (d *lockstep) sendTo(topic string) {
	req := &protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue}
	if d.rnd.IntN(2) == 0 {
		req.Queue = int32(d.rnd.IntN(len(d.m.topics[topic].queues)))
	}
	// If the broker chooses the queue, all messages have the same key and go to one queue. Messages in several queues
	// may become visible one queue at a time, and the model could not tell which ones a waiting pop gets.
	keys := modelOrderKeys[:]
	if req.Queue == protocol.AnyQueue {
		keys = []string{one(d.rnd, keys...)}
	}
	count := 1 + d.rnd.IntN(5)
	if d.nextSend != nil {
		req.Queue, count = d.nextSend.queue, len(d.nextSend.keys)
	}
	priority, priorityProperty := d.choosePriority(req)
	var messages []codec.Message
	for i := range count {
		if d.nextSend != nil {
			keys = d.nextSend.keys[i : i+1]
		}
		d.serial++
		x := codec.Message{Body: fmt.Appendf(nil, "%d-%s", d.serial, strings.Repeat("x", d.rnd.IntN(80))), Tag: one(d.rnd, d.tags...)}
		switch d.rnd.IntN(4) {
		case 0: // a numbered message, from a producer of this history only; some sequences repeat
			x.ProducerID, x.Sequence = uint64(10*d.historyNumber+d.rnd.IntN(3)+1), uint64(1+d.rnd.IntN(40))*7
		case 1:
			if keys[0] != "" || len(keys) > 1 {
				x.UniqueKey = fmt.Sprint("key ", d.rnd.IntN(12))
			}
		}
		if d.rnd.IntN(4) == 0 {
			ms := one(d.rnd, 1, 10, 700, 2000, 3500, 9000, 30_000_000)
			x.Properties = []codec.Property{{Name: codec.PropertyInvisible, Value: fmt.Sprint(ms)}}
		}
		x.OrderKey, x.Properties = one(d.rnd, keys...), slices.Concat(d.chooseDeadline(&x), x.Properties, priorityProperty)
		b, err := x.Append(nil)
		if err != nil {
			d.fail("%v", err)
		}
		messages, req.Messages = append(messages, x), append(req.Messages, b)
	}
	req.Sequence = uint64(d.serial * 37 % 300)
	d.logf("%d messages to %s, answered up to %d", len(messages), topic, req.Sequence)
	d.updateStamp()
	c := one(d.rnd, d.conns...)
	a := c.call(protocol.OpSend, 0, req)
	if c.r.inspect(c).Features&protocol.FeatureAnswered != 0 {
		d.m.forgetAnswered(messages[0].ProducerID, req.Sequence)
	}
	var got protocol.SendAnswer
	if a.Status != protocol.OK || got.Decode(a.body) != nil || len(got.Results) != len(messages) {
		d.fail("send: %s", a.Status)
	}
	stored := -1 // the queue of the stored messages without a key
	for i, r := range got.Results {
		if want, before := d.m.unstoredResult(topic, &messages[i]); before {
			d.wantEqual("the result of a message that is not stored", r, want)
			d.coverage["a send repeated or refused: "+r.Status.String()]++
			continue
		}
		if err := d.m.send(topic, &messages[i], r); r.Status != protocol.OK || err != nil {
			d.fail("send: %s %v", r.Status, err)
		}
		if req.Queue != protocol.AnyQueue && int32(r.Queue) != req.Queue || stored >= 0 && int(r.Queue) != stored && messages[i].OrderKey == "" {
			d.fail("sent to queue %d", r.Queue)
		}
		if req.Queue == protocol.AnyQueue {
			d.checkRouting(topic, &messages[i], d.queueInLevel(topic, priority, r.Queue))
		}
		if messages[i].OrderKey == "" && messages[i].UniqueKey == "" {
			stored = int(r.Queue)
		}
	}
	d.awaitIdle()
}

// Sessions

func (d *lockstep) stepRegister(x *client) {
	req := x.register // sometimes the client repeats its latest request
	if req.Group == "" || d.rnd.IntN(5) > 0 || slices.ContainsFunc(req.Receipts, d.revivesFiltered) {
		d.serial++
		req = protocol.RegisterRequest{Group: x.group, ConsumerID: x.consumer}
		copy(req.Nonce[:], fmt.Sprint(d.serial))
		if x.session != 0 && d.rnd.IntN(3) > 0 {
			req.Previous = x.session
			if d.rnd.IntN(6) == 0 {
				req.Previous -= uint64(d.rnd.IntN(3))
			}
		}
		if d.rnd.IntN(2) == 0 {
			of := x.session
			for range d.rnd.IntN(30) {
				r := d.randomReceipt()
				if r == nil {
					break
				}
				if len(req.Receipts) == 0 && !d.isLive(r.session) && d.receiptByBytes[string(r.bytes)].group == x.group {
					of = r.session
				}
				if r.session == of || d.rnd.IntN(12) == 0 {
					req.Receipts = append(req.Receipts, d.maybeCorrupt(r.bytes))
				}
			}
			req.ReclaimMs = uint32(one(d.rnd, 0, 0, 0, 700, 3000, 3000, 5000, 30_000))
		}
	}
	for again := true; again; again = d.rnd.IntN(8) == 0 {
		d.register(x, req)
		d.awaitIdle()
	}
}

func (d *lockstep) register(x *client, req protocol.RegisterRequest) {
	want, refusal := d.m.register(&req)
	d.logf("%s/%s registers, nonce %s, previous %d, %d receipts -> session %x %s",
		x.group, x.consumer, strings.TrimRight(string(req.Nonce[:]), "\x00"), req.Previous&0xffff, len(req.Receipts),
		want.Session, refusal.status)
	a := d.request(protocol.OpRegister, &req)
	if d.checkRefusal("register", a, refusal) {
		return
	}
	var got protocol.RegisterAnswer
	if err := got.Decode(a.body); err != nil {
		d.fail("register: %v", err)
	}
	var presented []modelReceipt
	for _, r := range req.Receipts {
		presented = append(presented, d.receiptByBytes[string(r)])
	}
	var meaning []modelReceipt
	var err error
	want.Reclaimed, meaning, err = d.m.reclaim(d.m.sessions[want.Session], presented, req.ReclaimMs, got.Reclaimed)
	if err != nil {
		d.fail("register: %v\n%+v", err, got.Reclaimed)
	}
	for i := range want.Reclaimed {
		d.coverage[fmt.Sprintf("a receipt reclaimed %s %s", want.Reclaimed[i].Status, want.Reclaimed[i].Reason)]++
		if i < len(got.Reclaimed) && want.Reclaimed[i].Status == protocol.OK {
			d.recordReceipt(got.Reclaimed[i].Receipt, meaning[i], true)
			got.Reclaimed[i].Receipt = nil
		}
	}
	if len(got.Reclaimed) == 0 {
		got.Reclaimed = nil
	}
	for i := range got.Reclaimed {
		if len(got.Reclaimed[i].Receipt) == 0 {
			got.Reclaimed[i].Receipt = nil
		}
	}
	d.wantEqual("register", got, want)
	if x.session != got.Session {
		x.session, x.slots = got.Session, [3]clientSlot{}
	}
	x.register = req
}

// stepMaxTotal changes a group's MaxTotalMs. Existing leases keep their limit.
func (d *lockstep) stepMaxTotal(group string) {
	ms := one[uint64](d.rnd, 0, 2000, 3000, 6000, 20_000)
	if g := d.m.groups[group]; ms == g.rules.MaxTotalMs || len(g.formerTotals) == 8 { // the broker remembers only 8 earlier values
		return
	}
	d.logf("leases of %s may get %d ms in all", group, ms)
	req := protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{MaxTotalMs: ms}}
	if ms == 0 {
		req.Rules.MaxTotalMs = protocol.UnlimitedTotal
	}
	d.m.setMaxTotal(group, ms)
	if a := d.request(protocol.OpUpdateGroup, &req); a.Status != protocol.OK {
		d.fail("update: %s", a.Status)
	}
	d.coverage["changes of the total"]++
	d.awaitIdle()
}

func (d *lockstep) stepUnregister(x *client) {
	if x.session == 0 {
		return
	}
	d.logf("%s/%s unregisters", x.group, x.consumer)
	for again := true; again; again = d.rnd.IntN(4) == 0 {
		refusal := d.m.unregister(x.session)
		d.checkRefusal("unregister", d.request(protocol.OpUnregister, &protocol.UnregisterRequest{Session: x.session}), refusal)
		d.awaitIdle()
	}
}

func (d *lockstep) heartbeat(x *client) {
	if x.session == 0 {
		return
	}
	want, refusal := d.m.heartbeat(x.session)
	want.Timestamp = d.rnd.Uint64()
	a := d.request(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: x.session, Timestamp: want.Timestamp})
	if d.checkRefusal("heartbeat", a, refusal) {
		return
	}
	var got protocol.HeartbeatAnswer
	if err := got.Decode(a.body); err != nil {
		d.fail("heartbeat: %v", err)
	}
	d.wantEqual("heartbeat", got, want)
}

// Pops

func (d *lockstep) stepPop() {
	x := one(d.rnd, d.clients...)
	if !d.isLive(x.session) && d.rnd.IntN(4) > 0 {
		d.stepRegister(x)
	}
	if x.session == 0 {
		return
	}
	topic := one(d.rnd, d.topics...)
	req := popRequest(x.session, topic, one(d.rnd, 1, 1, 2, 3, 5, 20, 256))
	req.InvisibleMs = uint32(one(d.rnd, 0, 10, 500, 1500, 4000, 8000))
	if d.rnd.IntN(10) == 0 {
		req.MaxBytes = uint32(100 + d.rnd.IntN(800))
	}
	if d.rnd.IntN(3) == 0 {
		req.AwaitMs = uint32(1 + d.rnd.IntN(4000))
	}
	d.chooseStart(req)
	req.FilterTags = d.randomTags(x.group, topic)
	slot := &x.slots[d.rnd.IntN(len(x.slots))]
	switch p := d.rnd.IntN(20); {
	case p < 5: // no pop id
	case p < 9 && slot.sequence > 0:
		*req = slot.request
		if d.rnd.IntN(10) == 0 {
			req.Topic = topic
		}
		req.FilterTags = d.atLeastFilter(x.group, req.Topic, req.FilterTags) // the filter may have grown since
	case p < 10:
		req.Slot, req.Sequence = d.slotOf(x, slot), max(slot.sequence+uint64(d.rnd.IntN(6)), 2)-2+uint64(d.rnd.IntN(2))
	default:
		req.Slot, req.Sequence = d.slotOf(x, slot), slot.sequence+1
		req.PreviousLost = slot.answerLost || d.rnd.IntN(8) == 0
	}
	if req.Sequence == 0 {
		req.PreviousLost = false
	}
	lost := d.rnd.IntN(6) == 0
	d.pop(x, req, lost)
	if lost && req.Sequence == 0 && d.rnd.IntN(2) == 0 {
		d.pop(x, req, false)
	}
}

func (d *lockstep) isLive(session uint64) bool {
	s := d.m.sessions[session]
	return s != nil && s.endReason == protocol.ReasonNone
}

func (d *lockstep) slotOf(x *client, slot *clientSlot) uint8 {
	for i := range x.slots {
		if &x.slots[i] == slot {
			return uint8(i * 7)
		}
	}
	panic("not a slot of the client")
}

// pop sends one POP. If lost is set, its answer does not reach the client.
func (d *lockstep) pop(x *client, req *protocol.PopRequest, lost bool) {
	p := &modelPop{}
	verdict, refusal, again := d.m.pop(req, p)
	d.logf("%s/%s pops %d (%d bytes) of %s, sequence %d of slot %d, previous lost %v, awaits %d ms, lease %d ms (request %d): %s",
		x.group, x.consumer, req.Max, req.MaxBytes, req.Topic, req.Sequence, req.Slot, req.PreviousLost, req.AwaitMs,
		req.InvisibleMs, d.next+1,
		[]string{"refused", "repeated", "open"}[verdict])
	if verdict == popOpen && d.m.possibleCount(p) == 0 && d.m.countAt(p, 1<<40) > 0 {
		d.coverage["pops that find keys at their rate"]++
	}
	c := one(d.rnd, d.conns...)
	p.acceptsShorterLeases = c.r.inspect(c).Features&protocol.FeatureOwnLengths != 0
	marked := *req
	if hasSaidHello := p.acceptsShorterLeases; hasSaidHello && d.next%2 == 0 {
		marked.Prefetch, p.prefetch = req.Max/2, int(req.Max/2)
	}
	p.request = c.start(protocol.OpPop, 0, &marked)
	if d.m.limits.blocked != modelNoLimit {
		d.until("the end of the search", func() bool { d.commit(); return d.noStartSearchRuns() }) // it may reach the limit
	}
	if req.Sequence > 0 && (verdict != popRefused || refusal.status == protocol.LimitExceeded || refusal.status == protocol.FilterConflict) {
		x.slots[req.Slot/7] = clientSlot{req.Sequence, lost, *req}
	}
	switch {
	case verdict == popRefused:
		d.checkRefusal("pop", c.wait(p.request), refusal)
	case verdict == popRepeats:
		d.coverage["a pop repeated"]++
		d.checkRepeatedPop(x, req.Topic, again, c.wait(p.request))
	case d.m.mayLineUp(p), d.mayReleaseOthers(p), d.m.disturbance != "", d.m.limits != modelNoLimits && len(d.m.waitingPops) > 0:
		// Other pops may be decided first, so the answer is checked together with theirs.
		p.immediate = req.AwaitMs == 0
		d.m.waitingPops, d.waitingPops = append(d.m.waitingPops, p), append(d.waitingPops, &pendingPop{p, c, x, lost})
	case d.m.certainCount(p) > 0:
		a := c.wait(p.request)
		if d.checkRefusal("pop", a, refusal); a.Status != protocol.OK {
			d.fail("pop: %s, expected %d", a.Status, d.m.certainCount(p))
		}
		got := d.decodePop(a)
		d.checkEarlierGrants(&got)
		d.checkGrant(p, x, &got, lost)
	case req.AwaitMs == 0:
		a := c.wait(p.request)
		if a.Status == protocol.LimitExceeded {
			d.checkLimitStatus(a.Status, true, d.m.mayBeRefused(p))
			d.checkHoldup(p, "")
			break
		}
		d.checkRefusal("pop", a, refusal)
		got := d.decodePop(a)
		if a.Status == protocol.OK && d.m.possibleCount(p) > 0 {
			d.coverage["starts between two ticks"]++
			d.checkEarlierGrants(&got)
			d.checkGrant(p, x, &got, lost)
			break
		}
		if a.Status != protocol.Empty {
			d.fail("pop: %s, but no message is ready", a.Status)
		}
		d.checkLimitStatus(a.Status, !d.m.mustBeRefused(p), false)
		d.checkCounts(p, &got)
		d.checkHoldup(p, "")
	default:
		d.m.waitingPops = append(d.m.waitingPops, p)
		d.waitingPops = append(d.waitingPops, &pendingPop{p, c, x, lost})
	}
	d.awaitIdle()
}

// mayReleaseOthers reports whether a suspect holds back a waiting pop of the same group and topic. If p finds that the
// suspect's key is busy, the broker serves that pop before it answers p.
func (d *lockstep) mayReleaseOthers(p *modelPop) bool {
	return d.m.certainCount(p) == 0 && slices.ContainsFunc(d.m.waitingPops, func(other *modelPop) bool {
		return d.isLive(other.session) && d.m.sessions[other.session].group == d.m.sessions[p.session].group &&
			other.topic == p.topic && d.m.mayBeHeldBack(other)
	})
}

func (d *lockstep) decodePop(a answer) (p protocol.PopAnswer) {
	if err := p.Decode(a.body); err != nil {
		d.fail("pop: %v", err)
	}
	return p
}

// decodeRows decodes the records of an answer.
func (d *lockstep) decodeRows(got *protocol.PopAnswer) (rows []modelRow) {
	for i := range got.Rows {
		_, assigned, payload, err := codec.ReadRecord(got.Record(i))
		var v codec.View
		if err == nil {
			err = v.Parse(payload)
		}
		if err != nil {
			d.fail("pop: %v", err)
		}
		at := codec.ParseMessagePlace(assigned)
		rows = append(rows, modelRow{
			got.Rows[i], modelPlace{at.Queue, at.Offset}, at.ID, string(v.Body), codec.Padded(int(got.Rows[i].RecordLength)),
		})
	}
	return rows
}

// checkRows compares the rows of an answer with the expected ones, apart from their receipts and their layout.
func (d *lockstep) checkRows(got []modelRow, want []protocol.LeaseRow) {
	var reported []protocol.LeaseRow
	for _, r := range got {
		row := r.LeaseRow
		row.RecordOffset, row.RecordLength, row.Receipt = 0, 0, nil
		reported = append(reported, row)
	}
	d.wantEqual("the rows of a pop", reported, want)
}

func (d *lockstep) checkGrant(p *modelPop, x *client, got *protocol.PopAnswer, lost bool) {
	rows := d.decodeRows(got)
	want, err := d.m.grant(p, rows)
	if err != nil {
		d.fail("pop %d: %v", p.request, err)
	}
	d.coverage["messages granted"] += len(rows)
	if d.m.runsAlone(p.session) {
		d.coverage["suspects granted"]++
	}
	d.checkRows(rows, want)
	d.checkCounts(p, got)
	usual := d.m.remainingMs(d.m.fineMs + d.m.groups[x.group].capLeaseMs(p.leaseMs))
	for _, r := range rows {
		if r.RemainingMs > usual {
			d.coverage["leases longer than the group's"]++
		} else if r.RemainingMs < usual {
			d.coverage["leases shorter than the group's"]++
		}
		d.logf("  granted %v with token %x", r.at, r.Token&0xffff_ffff)
		d.recordReceipt(r.Receipt, d.receiptOfRow(x.group, p, &r), !lost)
	}
}

func (d *lockstep) receiptOfRow(group string, p *modelPop, r *modelRow) modelReceipt {
	return modelReceipt{
		authentic: true, group: group, topic: p.topic, sub: d.m.groups[group].subs[p.topic].id,
		session: p.session, at: r.at, message: r.id, token: r.Token,
	}
}

// recordReceipt notes a receipt and its content. known says that its holder has received it.
func (d *lockstep) recordReceipt(b []byte, meaning modelReceipt, known bool) {
	if old, ok := d.bytesByReceipt[meaning]; ok {
		// The receipt of a lease that was restored after a crash has another grant time. Only connections with runs get stems.
		if old != string(b) && protocol.HasStem([]byte(old)) == protocol.HasStem(b) && !d.m.isLostToken(meaning.token) {
			d.fail("another receipt of the same lease of %v", meaning.at)
		}
	} else if _, ok := d.receiptByBytes[string(b)]; ok {
		d.fail("the same receipt for another lease, of %v", meaning.at)
	}
	d.bytesByReceipt[meaning], d.receiptByBytes[string(b)] = string(b), meaning
	if known {
		d.receipts = append(d.receipts, &receipt{bytes: bytes.Clone(b), session: meaning.session})
	}
}

// checkRepeatedPop compares a repeated answer with the leases that it must have.
func (d *lockstep) checkRepeatedPop(x *client, topic string, leases map[modelPlace]*modelEntry, a answer) {
	d.checkRefusal("the repetition of a pop", a, modelRefusal{})
	got := d.decodePop(a)
	rows := d.decodeRows(&got)
	if len(rows) != len(leases) || len(rows) == 0 && a.Status != protocol.Empty {
		d.fail("%s: the repetition of a pop has %d rows, not %d", a.Status, len(rows), len(leases))
	}
	var want []protocol.LeaseRow
	for _, r := range rows {
		e := leases[r.at]
		if e == nil {
			d.fail("the repetition of a pop has the message at %v", r.at)
		}
		delete(leases, r.at)
		want = append(want, d.m.row(d.m.groups[x.group], e))
		d.recordReceipt(r.Receipt, d.receiptOfRow(x.group, &modelPop{topic: topic, session: x.session}, &r), true)
	}
	d.checkRows(rows, want)
	if leases == nil { // a purge has replaced the subscription, so there are no counts to compare
		return
	}
	leased, waiting := d.m.counts(x.group, topic)
	d.wantEqual("counts of a pop", [2]uint64{got.Leased, got.Waiting}, [2]uint64{leased, waiting})
}

// checkCounts compares the leased and requeued counts of an answer with the model.
func (d *lockstep) checkCounts(p *modelPop, got *protocol.PopAnswer) {
	leased, waiting := d.m.counts(d.m.sessions[p.session].group, p.topic)
	d.wantEqual("counts of a pop", [2]uint64{got.Leased, got.Waiting}, [2]uint64{leased, waiting})
}

// Acks and changes

// randomReceipt returns a receipt, usually a recent one, or nil if there is none.
func (d *lockstep) randomReceipt() *receipt {
	d.receipts = slices.DeleteFunc(d.receipts, func(r *receipt) bool { return d.revivesFiltered(r.bytes) })
	if n := len(d.receipts); n > 0 {
		if d.rnd.IntN(3) > 0 {
			return d.receipts[n-1-d.rnd.IntN(min(n, 15))]
		}
		return d.receipts[d.rnd.IntN(n)]
	}
	return nil
}

// revivesFiltered reports whether a receipt could bring back a grant that a crash has lost, for a message that the
// group's filter now rejects. The broker skips such a message when a pop next reaches it. The model does not, because it
// relies on every unsettled message fitting the filter (see stepFilter), so clients do not present these receipts.
func (d *lockstep) revivesFiltered(b []byte) bool {
	r := d.receiptByBytes[string(b)]
	if !r.authentic || !d.m.isLostToken(r.token) {
		return false
	}
	sub, queues := d.m.groups[r.group].subs[r.topic], d.m.topics[r.topic].queues
	if sub == nil || sub.id != r.sub || sub.entries[r.at] != nil || int(r.at.queue) >= len(queues) {
		return false
	}
	queue := queues[r.at.queue]
	return r.at.offset < uint64(len(queue)) && !sub.accepts(&queue[r.at.offset]) && !d.m.cursorHasPassed(r)
}

// maybeCorrupt returns a receipt, which is sometimes truncated or has a flipped bit.
func (d *lockstep) maybeCorrupt(b []byte) []byte {
	switch d.rnd.IntN(60) {
	case 0:
		return b[:d.rnd.IntN(len(b))]
	case 1:
		b = bytes.Clone(b)
		b[d.rnd.IntN(len(b))] ^= 1 << d.rnd.IntN(8)
		if _, ok := d.receiptByBytes[string(b)]; ok {
			d.fail("a forgery is a receipt")
		}
	}
	return b
}

// randomReceipts returns a session and some receipts, most of which belong to it.
func (d *lockstep) randomReceipts() (session uint64, list []*receipt) {
	for range one(d.rnd, 1, 1, 1, 2, 3, 8) {
		r := d.randomReceipt()
		if r == nil {
			return 0, nil
		}
		for range 3 {
			if len(list) == 0 && !d.isLive(r.session) {
				r = d.randomReceipt()
			}
		}
		if len(list) == 0 || r.session == session || d.rnd.IntN(10) == 0 {
			list = append(list, r)
			session = list[0].session
		}
	}
	if d.rnd.IntN(12) == 0 { // another consumer presents them
		session = one(d.rnd, d.clients...).session
	}
	if d.rnd.IntN(8) == 0 {
		list = append(list, list[0])
	}
	return session, list
}

func (d *lockstep) stepAck() {
	session, list := d.randomReceipts()
	if list == nil {
		return
	}
	req := &protocol.AckRequest{Session: session}
	for _, r := range list {
		req.Entries = append(req.Entries, protocol.AckEntry{Receipt: d.maybeCorrupt(r.bytes), Duplicate: d.rnd.IntN(9) == 0})
	}
	for again := true; again; again = d.rnd.IntN(6) == 0 { // as if the answer was lost
		s, refusal := d.m.touchSession(session)
		d.logf("session %x acks", session)
		for _, x := range req.Entries {
			d.m.handlerReturned(session, d.receiptByBytes[string(x.Receipt)])
		}
		code, request, results := d.withResults(req)
		a := d.request(code, request)
		if d.checkRefusal("ack", a, refusal) {
			d.awaitIdle() // it may have freed a key
			break
		}
		var got protocol.AckAnswer
		if err := got.Decode(a.body); err != nil {
			d.fail("ack: %v", err)
		}
		for i, x := range req.Entries {
			r := d.receiptByBytes[string(x.Receipt)]
			d.logf("  %s%v token %x: %s %s", r.topic, r.at, r.token&0xffff_ffff, got.Results[i].Status, got.Results[i].Reason)
			if d.isRequeued(r) && got.Results[i].Status == protocol.OK {
				d.coverage["late ack"]++
			}
			d.checkEntryResult("ack", i, got.Results[i], d.m.finish(s, r, results[i]), d.m.isLostToken(r.token))
		}
		d.awaitIdle()
	}
}

// isRequeued reports whether the message of r is requeued.
func (d *lockstep) isRequeued(r modelReceipt) bool {
	if !r.authentic {
		return false
	}
	_, e, _ := d.m.find(r)
	return e != nil && e.state == modelRequeued
}

// checkEntryResult compares the result of one entry.
func (d *lockstep) checkEntryResult(what string, i int, got, want protocol.SettleResult, lost bool) {
	d.coverage[fmt.Sprintf("%s of an entry %s %s", what, got.Status, got.Reason)]++
	if lost && got.Status == protocol.OK {
		d.coverage[what+" of a grant lost in a crash"]++
	}
	d.wantEqual(fmt.Sprintf("%s of entry %d", what, i), got, want)
}

func (d *lockstep) stepChange() {
	session, list := d.randomReceipts()
	if list == nil {
		return
	}
	req := &protocol.ChangeInvisibleRequest{Session: session}
	for _, r := range list {
		x := protocol.ChangeEntry{Receipt: d.maybeCorrupt(r.bytes)}
		x.Ordinal = max(r.ordinal+uint32(one(d.rnd, 1, 1, 1, 1, 1, 1, 0, 0, 2, 3)), 1) - uint32(d.rnd.IntN(20)/19)
		x.Cause = one(d.rnd, protocol.CauseRenew, protocol.CauseRenew, protocol.CauseRenew, protocol.CauseFailed, protocol.CausePostponed, protocol.CauseUnseen, one(d.rnd, protocol.CauseReject, protocol.CauseFailed))
		x.InvisibleMs = uint32(one(d.rnd, 0, 0, 0, 10, 400, 400, 1500, 3000, 3000, 5000, 5000, 5000, 5, 19_000, 21_000,
			protocol.MaxInvisibleMs))
		if x.Cause >= protocol.CauseUnseen && d.rnd.IntN(10) > 0 {
			x.InvisibleMs = 0
		}
		req.Entries = append(req.Entries, x)
	}
	d.change(req, list)
}

// change sends a CHANGE_INVISIBLE for the receipts in list, and sometimes repeats it.
func (d *lockstep) change(req *protocol.ChangeInvisibleRequest, list []*receipt) {
	session := req.Session
	for again := true; again; again = d.rnd.IntN(6) == 0 {
		s, refusal := d.m.touchSession(session)
		d.logf("session %x changes", session)
		for i := range req.Entries {
			if x := &req.Entries[i]; changeKind(x) != modelNewEnd {
				d.m.handlerReturned(session, d.receiptByBytes[string(x.Receipt)])
			}
		}
		a := d.request(protocol.OpChangeInvisible, req)
		if d.checkRefusal("change", a, refusal) {
			d.awaitIdle() // it may have freed a key
			break
		}
		var got protocol.ChangeInvisibleAnswer
		if err := got.Decode(a.body); err != nil {
			d.fail("change: %v", err)
		}
		for i := range req.Entries {
			x := &req.Entries[i]
			r := d.receiptByBytes[string(x.Receipt)]
			res := got.Results[i]
			d.logf("  %s%v token %x: ordinal %d, %s, %d ms: %s %s", r.topic, r.at, r.token&0xffff_ffff, x.Ordinal, x.Cause,
				x.InvisibleMs, res.Status, res.Reason)
			want := d.m.change(s, r, x)
			if want.Status == protocol.Invalid {
				res.BudgetMs = 0 // the model does not predict which limit the result names
			}
			d.checkEntryResult("change", i, res, want, d.m.isLostToken(r.token))
			if res.Status == protocol.OK {
				list[i].ordinal = max(list[i].ordinal, x.Ordinal)
			}
		}
		d.awaitIdle()
	}
}
