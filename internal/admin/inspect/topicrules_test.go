package inspect_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/inspect"
)

// A directory whose topics have limits that have removed messages has no findings, nor has one with users.
func TestADirectoryWithLimitsAndUsers(t *testing.T) {
	r := newRig(t, nil)
	s := r.register("workers")
	r.fill("orders", 2)
	held := r.pop(s, "orders", 3)
	if err := r.c.UpdateTopicWith(t.Context(), "orders", client.TopicOptions{MaxAge: time.Minute, MaxBytes: segmentBytes}); err != nil {
		t.Fatal(err)
	}
	r.advance(2 * time.Second)
	r.e.Clean()
	r.clean("with limits")
	r.snapshot()
	r.ack(s, held...)
	r.clean("after a snapshot")
	lines := r.dump(inspect.Filter{Types: []codec.Type{codec.TypeTopicRules}})
	if len(lines) < 2 || lines[0].Topic != "orders" || !strings.Contains(lines[0].Detail, "max age 1m max size 64KB") || !strings.Contains(lines[1].Detail, "queues begin") {
		t.Fatalf("%+v", lines)
	}
	if err := admin.AddUser(t.Context(), r.c, "ann", "a secret that is long", nil); err != nil {
		t.Fatal(err)
	}
	r.snapshot()
	r.clean("with a user")
	r.kill()
	r.clean("killed")
}

// When the limits of one topic free segments that also hold messages of other topics, those messages are copied. Their
// queues then begin with messages whose original records are gone.
func TestADirectoryWithMovedMessages(t *testing.T) {
	r := newRig(t, nil)
	for i := range 80 {
		r.send("small", fmt.Sprint(i, " few words"))
		r.send("big", strings.Repeat("x", 5000), strings.Repeat("x", 5000), strings.Repeat("x", 5000))
	}
	if err := r.c.UpdateTopicWith(t.Context(), "big", client.TopicOptions{MaxBytes: segmentBytes}); err != nil {
		t.Fatal(err)
	}
	r.shorten()
	if report := r.clean("running"); report.RecordsByType["COPY"] == 0 {
		t.Fatalf("%+v", report)
	}
	n := 0
	for q := range 8 {
		got, err := r.c.Peek(t.Context(), "small", q, 0, 80)
		if err != nil || got.Begin != 0 {
			t.Errorf("queue %d: %+v, %v", q, got, err)
		}
		n += len(got.Messages)
	}
	if n != 80 {
		t.Errorf("%d messages are there", n)
	}
	r.kill()
	r.clean("killed")
	r.open()
	r.snapshot()
	r.stop()
	r.clean("stopped")
}
