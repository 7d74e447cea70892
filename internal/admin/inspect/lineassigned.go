package inspect

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// assigned describes the records of assigned groups.
func (d *describer) assigned(l *Line, t *detail, rec codec.StateRecord) {
	switch r := rec.(type) {
	case *codec.Join:
		l.Topic = d.names.topic(r.Topic)
		d.touched.wholeTopic(r.Topic)
		d.session(l, r.Session)
		if group, ok := d.names.sessions[r.Session]; ok {
			l.Group = d.names.group(group)
			d.touched.groups = append(d.touched.groups, group)
		}
		t.WriteString("takes part in sharing the queues")
	case *codec.Assign:
		l.Topic, l.Group = d.names.topic(r.Topic), d.names.group(r.Group)
		d.touched.groups = append(d.touched.groups, r.Group)
		t.WriteString("queue and session:")
		for _, q := range r.Queues {
			d.touched.wholeQueue(r.Topic, q.Queue)
			if q.Session == 0 {
				t.item("%d=nobody", q.Queue)
				continue
			}
			d.touched.sessions = append(d.touched.sessions, q.Session)
			t.item("%d=%d (claim %s)", q.Queue, q.Session, token(q.Claim))
		}
	case *codec.Commit:
		topic := d.setSubscription(l, r.Sub)
		fmt.Fprintf(t, "sub %d commits, queue and offset:", r.Sub)
		for _, q := range r.Queues {
			at := queueOfSub{r.Sub, q.Queue}
			from := min(d.committed[at], q.Next)
			d.touched.run(topic, q.Queue, from, q.Next-from)
			d.committed[at] = q.Next
			t.item("%d at %d", q.Queue, q.Next)
		}
	}
}
