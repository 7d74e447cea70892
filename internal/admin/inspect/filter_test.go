package inspect

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// A record matches the filters for the group, the topic and the messages that it concerns, and no others.
func TestRecordsMatchWhatTheyConcern(t *testing.T) {
	const topic, group, sub, queue, offset = 1, 2, 3, 4, 50
	n := newNames()
	n.topics[topic], n.groups[group], n.subs[sub] = "orders", "billing", subscription{group, topic}
	message := func(offset uint64) *Filter {
		return &Filter{Topic: "orders", Queue: new(uint16(queue)), Offsets: &OffsetRange{offset, offset}}
	}
	ofTopic, ofGroup := &Filter{Topic: "orders"}, &Filter{Group: "billing"}
	all := []*Filter{message(offset), ofTopic, ofGroup}
	list := []codec.HeldMessage{{Queue: queue, Offset: offset}}
	job := codec.JobPlace{Sub: sub, Queue: queue, Offset: offset}

	for _, c := range []struct {
		record  codec.StateRecord
		matches []*Filter
	}{
		{&codec.Attempts{Messages: []codec.Attempted{{Sub: sub, Queue: queue, Offset: offset}}}, all},
		{&codec.History{Sub: sub, Queue: queue, Offset: offset}, all},
		{&codec.Checkpoint{Sub: sub, Queue: queue, Offset: offset}, all},
		{&codec.Retry{Sub: sub, Messages: list}, all},
		{&codec.RetryNow{Sub: sub, Messages: list}, all},
		{&codec.TooLate{Sub: sub, Messages: list}, all},
		{&codec.Discard{Sub: sub, Cause: codec.DiscardCancelled, Messages: list}, all},
		{&codec.Published{Sub: sub, Messages: list}, all},
		{&codec.Step{Op: codec.StepAdd, Job: job}, all},
		{&codec.StepsEnd{Jobs: []codec.JobPlace{job}}, all},
		{&codec.StepsEnd{Children: []codec.ChildPlace{{Topic: topic, Queue: queue, Offset: offset}}}, []*Filter{message(offset), ofTopic}},
		{&codec.KeyLimit{Op: codec.OpUpdate, Group: group}, []*Filter{ofGroup}},
		{&codec.Schedule{Op: codec.OpUpdate, Topic: topic}, []*Filter{ofTopic}},
		{
			&codec.TopicRules{Op: codec.OpPurge, ID: topic, Trims: []codec.QueueTrim{{Queue: queue, From: 40, Begin: offset + 1}}},
			[]*Filter{message(40), message(offset), ofTopic},
		},
	} {
		t.Run(TypeName(c.record.Type()), func(t *testing.T) {
			d := describer{names: n}
			r := mmaplog.Record{Header: codec.Header{Type: c.record.Type()}, Payload: c.record.Append(nil)}
			rec, err := d.state.decode(r.Header.Type, r.Payload)
			l := d.line(&r, rec, err)
			if err != nil || l.Detail == "" {
				t.Errorf("the record is not described: %v", err)
			}
			for i, f := range c.matches {
				if !f.matchesLine(l, &d.touched, n) {
					t.Errorf("%q does not match filter %d", l.Detail, i)
				}
			}
			for i, f := range []*Filter{message(39), message(offset + 1), {Topic: "mail"}, {Group: "audit"}} {
				if f.matchesLine(l, &d.touched, n) {
					t.Errorf("%q matches the unrelated filter %d", l.Detail, i)
				}
			}
		})
	}
}
