package client

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestDelayLevels(t *testing.T) {
	for level, want := range map[int]time.Duration{1: time.Second, 2: 5 * time.Second, 5: time.Minute, 14: 10 * time.Minute, 16: 30 * time.Minute, 18: 2 * time.Hour} {
		at, calendar, err := (&Message{DelayLevel: level}).deliverAt(protocol.OpSend)
		if err != nil || calendar || at != uint64(want.Milliseconds()) {
			t.Errorf("level %d: %d ms, %t, %v", level, at, calendar, err)
		}
	}
}

func TestDelaysThatAreRefused(t *testing.T) {
	now := time.Now()
	for _, m := range []*Message{
		{DelayLevel: 19}, {DelayLevel: -1}, {Delay: -1, DeliverAt: now}, {Delay: MaxDelay + 1}, {Delay: 1, DeliverAt: now}, {Delay: 1, DelayLevel: 1},
		{DelayLevel: 1, DeliverAt: now}, {DeliverAt: time.Unix(-1, 0)},
	} {
		if _, _, err := m.deliverAt(protocol.OpSend); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: %v", m, err)
		}
	}
	if _, _, err := (&Message{Delay: MaxDelay}).deliverAt(protocol.OpSend); err != nil {
		t.Error(err)
	}
}

func TestNamesOfDelayedMessages(t *testing.T) {
	want := DelayedID{0x195498030000002a, MessageID(codec.NewMessageID(0x6553f100, 0xf80))}
	if s := want.String(); s != "195498030000002a-6553f100-0000000000000f80" {
		t.Errorf("it is named %s", s)
	}
	if got, err := ParseDelayedID(want.String()); err != nil || got != want {
		t.Errorf("%+v, %v", got, err)
	}
	for _, s := range []string{
		"", "195498030000002a", "195498030000002a-6553f100-0000000000000f8", "195498030000002a-6553f100-0000000000000f800", "19549803000000 a-6553f100-0000000000000f80",
		"0000000000000000-6553f100-0000000000000f80", "195498030000002a06553f100-0000000000000f80", "g95498030000002a-6553f100-0000000000000f80",
	} {
		if _, err := ParseDelayedID(s); !errors.Is(err, ErrInvalid) {
			t.Errorf("%q: %v", s, err)
		}
	}
	if _, ok := (&SendResult{}).Delayed(); ok {
		t.Error("a message that was visible at once has a name")
	}
}

// TestRecallTellsWhatTheBrokerSays: each status is an error of its own.
func TestRecallTellsWhatTheBrokerSays(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		ids := []DelayedID{{1, MessageID(codec.NewMessageID(1, 64))}, {2, MessageID(codec.NewMessageID(1, 128))}, {3, MessageID(codec.NewMessageID(1, 192))}, {4, MessageID(codec.NewMessageID(1, 256))}}
		wait := going(func() []error {
			errs, err := c.recall(t.Context(), "orders", ids...)
			ok(t, err)
			return errs
		})
		var m protocol.RecallRequest
		r := p.expect(protocol.OpRecall, &m)
		if m.Topic != "orders" || len(m.Entries) != 4 || m.Entries[1] != (protocol.DelayRef{Handle: 2, MessageID: ids[1].ID}) {
			t.Errorf("got %+v", m)
		}
		p.answer(r, protocol.OK, &protocol.DelayAnswer{Results: []protocol.DelayResult{
			{}, {Status: protocol.AlreadyDelivered, Queue: 5, Offset: 41, AtMs: 1_700_000_000_123}, {Status: protocol.NotPending}, {Status: protocol.HandleNotFound},
		}})
		errs := wait()
		if errs[0] != nil || !errors.Is(errs[1], ErrAlreadyDelivered) || !errors.Is(errs[2], ErrNotPending) || !errors.Is(errs[3], ErrHandleNotFound) {
			t.Errorf("%v", errs)
		}
		late, is := errors.AsType[*DeliveredError](errs[1])
		if !is || late.Queue != 5 || late.Offset != 41 || !late.At.Equal(time.UnixMilli(1_700_000_000_123)) || late.Topic != "orders" {
			t.Errorf("%+v", late)
		}
	})
}
