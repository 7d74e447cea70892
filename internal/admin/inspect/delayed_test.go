package inspect_test

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/admin/inspect"
)

// TestDelayedMessagesAreShownAndVerified checks that Dump describes DELAYED, FIRE and RECALL records, and that a
// directory with all of them, snapshots and a restart has no findings.
func TestDelayedMessagesAreShownAndVerified(t *testing.T) {
	r := newRig(t, nil)
	p := r.c.Producer(client.ProducerOptions{Create: true})
	send := func(d time.Duration) client.DelayedID {
		res, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Key: "k", Body: []byte("body"), Delay: d})
		if err != nil {
			t.Fatal(err)
		}
		id, ok := res.Delayed()
		if !ok {
			t.Fatalf("%+v", res)
		}
		return id
	}
	send(time.Second)
	recalled, moved := send(time.Hour), send(time.Hour)
	if err := p.Recall(t.Context(), "jobs", recalled); err != nil {
		t.Fatal(err)
	}
	if _, err := r.c.Reschedule(t.Context(), "jobs", moved, 2*time.Hour, time.Time{}); err != nil {
		t.Fatal(err)
	}
	r.advance(2 * time.Second)
	r.e.FireDue()
	if _, err := r.e.Snapshot(); err != nil {
		t.Fatal(err)
	}
	send(time.Hour)
	r.stop()
	report, err := inspect.Verify(t.Context(), r.o.Dir)
	if err != nil || len(report.Findings) > 0 {
		t.Fatalf("%v, %+v", err, report.Findings)
	}
	want := map[string]int{"DELAYED": 5, "FIRE": 1, "RECALL": 1}
	for name, n := range want {
		if report.RecordsByType[name] != int64(n) {
			t.Errorf("%d %s records, want %d", report.RecordsByType[name], name, n)
		}
	}
	var details []string
	_, _, err = inspect.Dump(t.Context(), r.o.Dir, &inspect.Filter{}, func(l *inspect.Line) error {
		if want[l.Type] > 0 {
			details = append(details, l.Type+" "+l.Topic+" "+l.Detail)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Join(details, "\n")
	for _, part := range []string{"takes the place of number", "1 messages: jobs", "RECALL jobs number", `key "k", body 4 bytes`} {
		if !strings.Contains(all, part) {
			t.Errorf("no line says %q:\n%s", part, all)
		}
	}
}

// The index entry of a delayed message is as old as its FIRE record, although it points to the earlier DELAYED record.
func TestADelayedMessageNeedsItsIndexEntryOnlyAfterTheNextSnapshot(t *testing.T) {
	r := newRig(t, nil)
	p := r.c.Producer(client.ProducerOptions{Create: true})
	var queue uint16
	for _, d := range []time.Duration{time.Second, time.Minute} {
		res, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Key: "k", Delay: d})
		if err != nil {
			t.Fatal(err)
		}
		queue = uint16(res.Queue)
	}
	r.advance(2 * time.Second)
	r.e.FireDue()
	r.snapshot()
	r.advance(time.Minute)
	r.e.FireDue()
	r.send("other", "flushes the FIRE record")
	topic := topicID(r, "jobs")
	r.kill()

	erase := func(offset uint64) {
		path, at := r.entry(topic, queue, offset)
		overwrite(t, path, at, make([]byte, consumequeue.EntryBytes))
	}
	erase(1)
	if n := r.clean("without the newer entry").RecordsByType["FIRE"]; n != 2 {
		t.Fatalf("%d FIRE records, want 2", n)
	}
	erase(0)
	r.finds("no entries for offsets 0 to 0")
}

// TestLateMessagesThatWentHaveNoFindings deletes segments that hold delayed messages which became visible much later.
// The index still points into those segments, and the messages that a group had not reached were copied.
func TestLateMessagesThatWentHaveNoFindings(t *testing.T) {
	for name, read := range map[string]bool{"gaps": false, "copies": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *broker.Options) { o.Retention.HardBytes = 4 * segmentBytes })
			p := r.c.Producer(client.ProducerOptions{Create: true})
			for range 9 {
				if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("late"), Delay: time.Second}); err != nil {
					t.Fatal(err)
				}
			}
			r.fill("jobs", 2)
			if read {
				r.pop(r.register("g"), "jobs", 1)
			} else {
				r.keepNothing("jobs")
			}
			r.advance(2 * time.Second)
			r.e.FireDue()
			r.fill("jobs", 3)
			r.shorten()
			report := r.clean("after late messages went")
			if copies := report.RecordsByType["COPY"]; read != (copies >= 9) {
				t.Fatalf("%d copies", copies)
			}
			r.stop()
			r.clean("after a stop")
		})
	}
}

// The copy of a rescheduled message contains its new due time. Any other difference from the original is damage.
func TestTheCopyOfARescheduledMessageMatchesItsOriginal(t *testing.T) {
	r := shortenedAfter(t, func(r *rig) {
		p := r.c.Producer(client.ProducerOptions{Create: true})
		res, err := p.Send(t.Context(), &client.Message{Topic: "orders", Body: []byte("kept"), Delay: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		id, _ := res.Delayed()
		if _, err := r.c.Reschedule(t.Context(), "orders", id, time.Second, time.Time{}); err != nil {
			t.Fatal(err)
		}
		r.advance(2 * time.Second)
		r.e.FireDue()
	})
	r.kill()
	r.restoreSegments()
	copies := r.dump(inspect.Filter{Types: []codec.Type{codec.TypeCopy}})
	if report := r.clean("with the original and its copy"); report.First != 64 || len(copies) != 1 {
		t.Fatalf("%d copies, the log begins at %d", len(copies), report.First)
	}
	r.forge(copies[0].Position, func(raw []byte) { raw[len(raw)-1]++ })
	r.finds("COPY", "different payload")
}
