package client

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestFindMessage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		id := MessageID{1, 2, 3}
		var got *MessageStatus
		find := func(f func() (*MessageStatus, error)) func() error {
			return going(func() (err error) {
				got, err = f()
				return err
			})
		}
		wait := find(func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{ID: id}) })
		var asked protocol.FindMessageRequest
		p.answer(p.expect(protocol.OpFindMessage, &asked), protocol.OK, &protocol.FindMessageAnswer{
			State: protocol.MessageQueued, MessageID: id, Topic: "jobs", Queue: 2, Offset: 9, BornMs: 1000,
			Groups: []protocol.MessageInGroup{
				{Group: "g", State: protocol.GroupRunning, Attempt: 2, Failures: 1, SinceMs: 1500, LeftMs: 500, Session: 7, ConsumerID: "w"},
				{Group: "d", State: protocol.GroupDead}, {Group: "h", State: 99, PausedMs: 1500}, {Group: "i", State: protocol.GroupWaiting, PausedMs: protocol.PauseForever},
			},
			Endings: make([]protocol.Ending, 4), Counted: []bool{true, true, true, true},
		})
		ok(t, wait())
		want := &MessageStatus{
			ID: id, State: MessageQueued, Topic: "jobs", Queue: 2, Offset: 9, BornAt: time.UnixMilli(1000),
			Groups: []JobStatus{
				{Group: "g", State: JobRunning, Attempt: 2, Failures: 1, Since: 1500 * time.Millisecond, Left: 500 * time.Millisecond, SessionID: 7, ConsumerID: "w"},
				{Group: "d", State: JobDead, Ending: EndingDead},
				{Group: "h", State: "state 99", Paused: true, PauseLeft: 1500 * time.Millisecond, Ending: EndingUnknown}, // of a newer broker
				{Group: "i", State: JobWaiting, Paused: true},
			},
		}
		if !reflect.DeepEqual(got, want) || asked.MessageID != id {
			t.Errorf("%+v\nwant %+v\nasked %+v", got, want, asked)
		}

		wait = find(func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{Delayed: DelayedID{7, id}}) })
		p.answer(p.expect(protocol.OpFindMessage, &asked), protocol.OK, &protocol.FindMessageAnswer{State: protocol.MessageDelayed, MessageID: id, DueMs: 2000, Handle: 8})
		ok(t, wait())
		if asked.MessageID != id || asked.Handle != 7 || got.State != MessageDelayed || !got.Due.Equal(time.UnixMilli(2000)) || got.Delayed != (DelayedID{8, id}) {
			t.Errorf("a delayed message: %+v, asked %+v", got, asked)
		}

		wait = find(func() (*MessageStatus, error) {
			return c.FindJob(t.Context(), JobRef{Topic: "jobs", UniqueKey: "order-1"})
		})
		p.answer(p.expect(protocol.OpFindMessage, &asked), protocol.OK, &protocol.FindMessageAnswer{})
		wantErr(t, wait(), ErrMessageNotFound)
		if asked.Topic != "jobs" || string(asked.UniqueKey) != "order-1" {
			t.Errorf("asked %+v", asked)
		}

		wait = find(func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{ID: id}) })
		p.refuse(p.expect(protocol.OpFindMessage, nil), protocol.Unsupported, "opcode OPCODE_0x11 is not served")
		old := wait()
		wantErr(t, old, ErrUnsupported)
		if !strings.Contains(old.Error(), "the broker is older") {
			t.Errorf("an old broker: %v", old)
		}

		for _, f := range []func() (*MessageStatus, error){
			func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{ID: MessageID{}}) },
			func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{Topic: "jobs", UniqueKey: ""}) },
			func() (*MessageStatus, error) { return c.FindJob(t.Context(), JobRef{Topic: "a b", UniqueKey: "k"}) },
			func() (*MessageStatus, error) {
				return c.FindJob(t.Context(), JobRef{Topic: "jobs", UniqueKey: strings.Repeat("k", 256)})
			},
		} {
			_, err := f()
			wantErr(t, err, ErrInvalid)
		}
		p.quiet()
	})
}

func TestSearchThatTheBrokerGivesUpIsFinalAndEndsNoWait(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		id := MessageID{1, 2, 3}
		for detail, final := range map[uint64]bool{0: true, protocol.MaxLookups: false} {
			wait := going(func() error {
				_, err := c.FindJob(t.Context(), JobRef{ID: id})
				return err
			})
			p.answer(p.expect(protocol.OpFindMessage, nil), protocol.LimitExceeded, &protocol.ErrorBody{Detail: detail})
			err := wait()
			if e, ok := errors.AsType[*StatusError](err); !ok || e.Status != StatusLimitExceeded || errors.Is(err, ErrHandleNotFound) != final {
				t.Errorf("with the detail %d, the error is %v", detail, err)
			}
		}

		var end JobEnd
		wait := going(func() (err error) {
			end, err = c.Wait(t.Context(), JobRef{ID: id, Tag: "charge"})
			return err
		})
		p.refuse(p.expect(protocol.OpFindMessage, nil), protocol.LimitExceeded, "not found")
		p.answer(p.expect(protocol.OpWait, nil), protocol.OK, &protocol.WaitAnswer{State: protocol.JobEnded, Ending: protocol.EndingDone})
		ok(t, wait())
		if end.Ending != EndingDone {
			t.Errorf("the wait gives %+v", end)
		}
	})
}
