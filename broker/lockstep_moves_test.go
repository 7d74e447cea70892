package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// The steps in this file change where a group starts, reset it, and change its tag filter.

// updateStamp notes the time that the next record will have.
func (d *lockstep) updateStamp() {
	d.m.stampMs = max(d.m.stampMs, d.e.node.Journal.WallMs(d.clock.Mono()))
}

// noStartSearchRuns reports whether no pop waits for the search for its group's start position.
func (d *lockstep) noStartSearchRuns() bool {
	return d.e.leader().Inspect().Searches == 0
}

// randomTime returns a past time, usually one at which a message was stored.
func (d *lockstep) randomTime() uint64 {
	d.updateStamp()
	if queue := one(d.rnd, d.m.topics[one(d.rnd, d.topics...)].queues...); len(queue) > 0 && d.rnd.IntN(4) > 0 {
		return uint64(queue[d.rnd.IntN(len(queue))].sentMs + int64(d.rnd.IntN(2)))
	}
	return uint64(d.m.stampMs - int64(d.rnd.IntN(3000)))
}

func (d *lockstep) chooseStart(req *protocol.PopRequest) {
	switch d.rnd.IntN(10) {
	case 0:
		req.Start = protocol.StartLatest
	case 1, 2:
		req.Start, req.StartTimeMs = protocol.StartTime, d.randomTime()
	}
}

// stepFrom changes where a group starts in the topics that it has not read yet.
func (d *lockstep) stepFrom(group string) {
	d.updateStamp()
	req := protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{From: protocol.FromLatest}}
	now := d.e.node.Journal.WallMs(d.clock.Mono())
	if from := d.randomTime(); int64(from) <= now && d.rnd.IntN(2) == 0 {
		req.Rules.From = from
	}
	d.logf("%s begins at %d", group, req.Rules.From)
	if a := d.request(protocol.OpUpdateGroup, &req); a.Status != protocol.OK {
		d.fail("update: %s", a.Status)
	}
	g := d.m.groups[group]
	if g.fromMs = int64(req.Rules.From); req.Rules.From == protocol.FromLatest {
		d.m.stampMs++
		g.fromMs = d.m.stampMs
	}
	d.coverage["groups that begin elsewhere"]++
	d.awaitIdle()
}

// cursorsOf returns a subscription and the broker's cursors of it. sub is nil if the group does not read the topic.
func (d *lockstep) cursorsOf(group, topic string) (sub *modelSub, next []uint64) {
	if sub = d.m.groups[group].subs[topic]; sub == nil {
		return nil, nil
	}
	sec := d.e.enter()
	defer sec.Unlock()
	slot, _ := sec.State.Leases.Subs.SlotOf(sub.id)
	for q := range sub.starts {
		next = append(next, sec.State.Leases.Position(slot, uint16(q)).Next)
	}
	return sub, next
}

// blockedOffsets returns, by queue, the offsets that wait for their keys in the broker.
func (d *lockstep) blockedOffsets(sub *modelSub) []map[uint64]bool {
	sec := d.e.enter()
	defer sec.Unlock()
	slot, _ := sec.State.Leases.Subs.SlotOf(sub.id)
	list := make([]map[uint64]bool, len(sub.starts))
	for q := range list {
		list[q] = map[uint64]bool{}
		sec.State.Leases.Keys.EachForKey(slot, uint16(q), func(offset uint64) bool {
			list[q][offset] = true
			return true
		})
	}
	return list
}

func (d *lockstep) stepReset() {
	group, topic := one(d.rnd, d.groups...), one(d.rnd, d.topics...)
	if d.m.groups[group].subs[topic] == nil {
		return
	}
	queues := d.m.topics[topic].queues
	req := protocol.ResetGroupRequest{Group: group, Topic: topic, To: protocol.ResetTo(d.rnd.IntN(4)), DropDead: d.rnd.IntN(3) == 0}
	for q := range queues {
		if d.rnd.IntN(3) == 0 {
			req.Queues = append(req.Queues, uint16(q))
		}
	}
	least := uint64(1 << 62)
	for q := range queues {
		if len(req.Queues) == 0 || slices.Contains(req.Queues, uint16(q)) {
			least = min(least, uint64(len(queues[q])))
		}
	}
	switch req.To {
	case protocol.ResetToTime:
		if req.At = d.randomTime(); int64(req.At) > d.e.node.Journal.WallMs(d.clock.Mono()) {
			return
		}
	case protocol.ResetToOffset:
		req.At = d.rnd.Uint64N(least + 1)
	}
	d.reset(req)
}

// reset sends a RESET_GROUP, sometimes after a dry run.
func (d *lockstep) reset(req protocol.ResetGroupRequest) {
	group, topic := req.Group, req.Topic
	sub, next := d.cursorsOf(group, topic)
	queues, blocked := d.m.topics[topic].queues, d.blockedOffsets(sub)
	reported := protocol.ResetGroupAnswer{}
	if d.rnd.IntN(2) == 0 {
		req.DryRun = true
		if a := d.request(protocol.OpResetGroup, &req); d.exceedsUnsettledLimit(a) {
			return
		} else if a.Status != protocol.OK || reported.Decode(a.body) != nil {
			d.fail("a dry run: %s", a.Status)
		}
		req.DryRun = false
		d.compare()
	}
	d.logf("%s is reset on %s: %+v", group, topic, req)
	var got, want protocol.ResetGroupAnswer
	if a := d.request(protocol.OpResetGroup, &req); d.exceedsUnsettledLimit(a) {
		return
	} else if a.Status != protocol.OK || got.Decode(a.body) != nil {
		d.fail("reset: %s", a.Status)
	}
	d.m.event++
	cancelled := sub.cancelledPlaces()
	for i := range queues {
		q := uint16(i)
		if len(req.Queues) > 0 && !slices.Contains(req.Queues, q) {
			continue
		}
		to := []uint64{0, uint64(len(queues[i])), firstSince(queues[i], int64(req.At)), req.At}[req.To]
		d.m.revokeQueue(group, topic, q)
		if t := d.m.topics[topic]; t.levelQueues != 0 {
			d.m.groups[group].keys.forgetStarvation(sub.id, t.rankOf(q))
		}
		row := d.m.reset(sub, queues[i], q, to, d.m.topics[topic].begins[i], next[i], blocked[i], req.DropDead)
		want.Rows = append(want.Rows, row)
		if row.Leased > 0 {
			d.coverage["resets that void leases"]++
		}
	}
	d.coverage["cancellations that a reset keeps"] += d.m.keepCancelled(sub, cancelled, want.Rows)
	got.DeletedBeforeMs, reported.DeletedBeforeMs = 0, 0 // it depends on the version of the connection
	d.wantEqual("a reset", got, want)
	if reported.Rows != nil {
		d.wantEqual("a reset and its dry run", reported, got)
	}
	d.coverage["resets"]++
	d.popBeforeTick(group)
}

// randomTags returns the tags for a pop. They usually include the group's filter.
func (d *lockstep) randomTags(group, topic string) (tags []string) {
	for _, tag := range d.tags {
		if tag != "" && d.rnd.IntN(3) == 0 {
			tags = append(tags, tag)
		}
	}
	if sub := d.m.groups[group].subs[topic]; sub != nil && d.rnd.IntN(12) > 0 {
		if len(sub.filter) == 0 {
			return nil
		}
		tags = append(tags, sub.filter...)
		slices.Sort(tags)
		return slices.Compact(tags)
	}
	if d.rnd.IntN(2) == 0 {
		return nil
	}
	return d.atLeastFilter(group, topic, tags)
}

// atLeastFilter returns the group's filter if tags are a part of it, and otherwise tags.
func (d *lockstep) atLeastFilter(group, topic string, tags []string) []string {
	if sub := d.m.groups[group].subs[topic]; sub != nil && len(tags) > 0 &&
		!slices.ContainsFunc(tags, func(tag string) bool { return !slices.Contains(sub.filter, tag) }) {
		return slices.Clone(sub.filter) // the model sets no jobs aside; group_other_tags_test.go covers that
	}
	return tags
}

// stepFilter gives a group a filter that accepts all its unfinished messages. The documents do not say when the broker
// skips an unfinished message that a new filter rejects.
func (d *lockstep) stepFilter() {
	group, topic := one(d.rnd, d.groups...), one(d.rnd, d.topics...)
	sub, next := d.cursorsOf(group, topic)
	if sub == nil || slices.Contains(d.tags, "") || d.m.groups[group].tracksKeys() {
		return
	}
	queues := d.m.topics[topic].queues
	req := protocol.SetFilterRequest{Group: group, Topic: topic, Tags: []string{one(d.rnd, d.tags...)}}
	for at, e := range sub.entries {
		if tag := queues[at.queue][at.offset].tag; e.state != modelFinished && !slices.Contains(req.Tags, tag) {
			req.Tags = append(req.Tags, tag)
		}
	}
	if slices.Sort(req.Tags); d.rnd.IntN(4) == 0 {
		req.Tags = nil
	}
	d.logf("%s reads %s with the filter %v, before with %v", group, topic, req.Tags, sub.filter)
	_, waiting := d.m.counts(group, topic)
	for q, queue := range queues {
		for i := sub.starts[q]; i < next[q]; i++ {
			at := modelPlace{uint16(q), i}
			if sub.entries[at] != nil || sub.skipped[at] {
				continue
			}
			if sub.accepts(&queue[i]) {
				d.fail("the message at %v fits and was passed", at)
			}
			sub.skipped[at] = true
		}
	}
	var got protocol.SetFilterAnswer
	if a := d.request(protocol.OpSetFilter, &req); a.Status != protocol.OK || got.Decode(a.body) != nil {
		d.fail("filter: %s", a.Status)
	}
	want := protocol.SetFilterAnswer{Changed: !slices.Equal(req.Tags, sub.filter), Skipped: uint64(len(sub.skipped)), Waiting: waiting}
	if slices.Max(d.m.topics[topic].begins) > 0 { // the model does not know which removed messages a filter had skipped
		want.Skipped = got.Skipped
	}
	d.wantEqual("a changed filter", got, want)
	if got.Changed {
		for _, p := range d.m.waitingPops {
			p.withdrawn = p.withdrawn || p.topic == topic && d.m.sessions[p.session].group == group
		}
		d.coverage["filters changed"]++
		d.noteFilterChange(sub, next)
	}
	sub.filter = req.Tags
	d.awaitIdle()
}
