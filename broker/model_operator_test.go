package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models how an operator lists, releases and extends leases.

// listLeases compares all pages of a LIST_LEASES with the model, and returns their rows.
func (d *lockstep) listLeases(group, topic string) []protocol.Lease {
	req := protocol.ListLeasesRequest{Group: group, Topic: topic, Max: uint16(one(d.rnd, 1, 3, 1000)), Brief: d.rnd.IntN(2) == 0}
	var rows []protocol.Lease
	for more := true; more; {
		a := d.request(protocol.OpListLeases, &req)
		var got protocol.ListLeasesAnswer
		if a.Status != protocol.OK {
			d.fail("LIST_LEASES: %s", a.Status)
		}
		if err := got.Decode(a.body); err != nil {
			d.fail("LIST_LEASES: %v", err)
		}
		rows = append(rows, got.Rows...)
		more, req.From = got.More, got.Next
	}
	var reported, want []string
	for i := range rows {
		x := &rows[i]
		reported = append(reported, fmt.Sprint(x.Queue, x.Offset, x.Token, x.Session, x.HeldMs, x.LeftMs, x.Renewals, x.Attempt, x.Failures, x.Expiries, x.SessionLosses))
	}
	for at, e := range d.m.groups[group].subs[topic].entries {
		if e.state == modelLeased {
			want = append(want, fmt.Sprint(at.queue, at.offset, e.token, e.session, max(d.m.fineMs-e.grantedMs, 0), max(e.endMs-d.m.fineMs, 0),
				e.renewals, e.counts.attempts, e.counts.failures, e.counts.expiries, e.counts.losses))
		}
	}
	slices.Sort(reported)
	slices.Sort(want)
	d.wantEqual("leases", reported, want)
	return rows
}

// stepChangeLease releases or extends a lease of a group. It may repeat the request after the lease has ended.
func (d *lockstep) stepChangeLease(group string) {
	for _, topic := range d.topics {
		sub := d.m.groups[group].subs[topic]
		if sub == nil {
			continue
		}
		d.awaitIdle()
		rows := d.listLeases(group, topic)
		if len(rows) == 0 {
			continue
		}
		x := rows[d.rnd.IntN(len(rows))]
		req := protocol.ChangeLeaseRequest{
			Group: group, Topic: topic, Queue: x.Queue, Offset: x.Offset, Token: one(d.rnd, 0, x.Token, x.Token, x.Token+1),
			ExtendMs: one[uint32](d.rnd, 0, 0, 1000, 3_600_000), Beyond: d.rnd.IntN(3) == 0,
		}
		for range 1 + d.rnd.IntN(2) {
			d.changeLease(sub, &req)
			d.awaitIdle() // a waiting pop may get the released message
		}
	}
}

func (d *lockstep) changeLease(sub *modelSub, req *protocol.ChangeLeaseRequest) {
	e := sub.entries[modelPlace{req.Queue, req.Offset}]
	rules, toMs := d.m.groups[req.Group].rules, e.endMs+int64(req.ExtendMs)
	want := protocol.OK
	switch {
	case e.state != modelLeased, req.Token != 0 && req.Token != e.token:
		want = protocol.NotLeased
	case req.ExtendMs == 0:
		d.m.event++
		d.m.revoke(req.Group, req.Topic, modelPlace{req.Queue, req.Offset}, d.m.fineMs+int64(rules.InvisibleMs))
		d.m.requeue(e, protocol.ReasonReleased, d.m.nowMs)
		e.revoked = true
	case !req.Beyond && (toMs > d.m.fineMs+int64(rules.MaxInvisibleMs) || e.totalMs > 0 && toMs > e.sinceMs+int64(e.totalMs)):
		want = protocol.RenewLimit
	default:
		e.endMs, e.shortened = toMs, false
	}
	d.logf("the lease of %d/%d by token %d of %s is extended by %d ms (0: released): %s", req.Queue, req.Offset, req.Token, req.Group, req.ExtendMs, want)
	a := d.request(protocol.OpChangeLease, req)
	d.wantEqual("CHANGE_LEASE", a.Status, want)
	d.coverage["CHANGE_LEASE "+want.String()]++
}
