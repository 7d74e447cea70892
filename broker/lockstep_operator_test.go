package broker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

// stepOperator runs a random request of an operator while the consumers work.
func (d *lockstep) stepOperator() {
	group := one(d.rnd, d.groups...)
	switch d.rnd.IntN(8) {
	case 0:
		d.stepPurge(one(d.rnd, d.topics...))
	case 1, 2:
		d.stepFence(one(d.rnd, d.clients...))
	case 3, 4:
		d.stepChangeLease(group)
	case 5, 6:
		d.stepReset()
		for _, group := range d.groups {
			d.stepDead(group)
		}
	case 7:
		d.stepCrash() // a power loss has the same effect as the restore of a recent backup
	}
}

func (d *lockstep) stepPurge(topic string) {
	d.logf("%s is purged", topic)
	d.coverage["purges"]++
	if a := d.request(protocol.OpPurgeTopic, &protocol.NameRequest{Name: topic}); a.Status != protocol.OK {
		d.fail("PURGE_TOPIC: %s", a.Status)
	}
	for _, p := range d.m.waitingPops {
		p.withdrawn = p.withdrawn || p.topic == topic
	}
	d.commit()
	d.checkAnsweredPopsIf(func(a answer) bool { return a.Status != protocol.OK }) // these answers were decided before the purge
	d.m.purge(topic)
	d.until("the grants that the purge has allowed", func() bool {
		d.checkAnsweredPops()
		return d.noAnswerUnderWay()
	})
	d.popBeforeTick(one(d.rnd, d.groups...))
}

func (d *lockstep) stepFence(x *client) {
	if !d.isLive(x.session) {
		return
	}
	d.logf("session %x is fenced", x.session)
	d.coverage["fences"]++
	d.m.event++
	s := d.m.sessions[x.session]
	d.m.revokeSession(s)
	d.m.endSession(s, protocol.ReasonSessionFenced)
	if a := d.request(protocol.OpFenceSession, &protocol.FenceSessionRequest{Session: s.id}); a.Status != protocol.OK {
		d.fail("FENCE_SESSION: %s", a.Status)
	}
	d.awaitIdle()
}

// compareKeyHolds checks that the broker holds a key for each handler that may be running without a lease, and no other.
func (d *lockstep) compareKeyHolds() {
	var got, want []string
	for id := range d.m.sessions {
		for _, h := range d.e.node.State.Leases.Keys.KeyHoldsOf(id) {
			got = append(got, fmt.Sprint(id, h.Token, modelPlace{h.Queue, h.Offset}, h.Key, h.UntilMs))
		}
	}
	for _, g := range d.m.groups {
		for _, h := range g.keys.stopping {
			want = append(want, fmt.Sprint(h.session, h.token, h.at, cmp.Or(codec.TagHash(h.key), keytable.NoKey), h.untilMs))
			d.coverage["keys held for handlers that are stopping"]++
		}
	}
	slices.Sort(got)
	slices.Sort(want)
	d.wantEqual("holds on keys", got, want)
}
