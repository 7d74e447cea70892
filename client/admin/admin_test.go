package admin

import (
	"context"
	"errors"
	"io"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// The tests of the commands and of the console call all functions of this package on real brokers. These tests check what
// a real broker cannot easily be made to show.

// scripted returns a client whose broker answers each request with the body that answer returns for it.
func scripted(t *testing.T, answer func(op protocol.Opcode, request []byte) protocol.Body) *client.Client {
	t.Helper()
	serve := func(conn net.Conn) {
		defer conn.Close()
		for head := make([]byte, protocol.HeaderBytes); ; {
			if _, err := io.ReadFull(conn, head); err != nil {
				return
			}
			h, _ := protocol.ParseHeader(head)
			request := make([]byte, h.BodyLen)
			io.ReadFull(conn, request)
			var body protocol.Body
			switch h.Opcode {
			case protocol.OpHello:
				const situational = protocol.FeatureLogin | protocol.FeatureCluster | protocol.FeatureWills
				body = &protocol.HelloAnswer{Version: protocol.NewestVersion, Features: protocol.Features &^ situational, CreditBytes: 1 << 20}
			default:
				body = answer(h.Opcode, request)
			}
			frame := protocol.BeginFrame(nil, protocol.Header{Opcode: h.Opcode, Flags: protocol.FlagAnswer, RequestID: h.RequestID})
			if body != nil {
				frame = body.Append(frame)
			}
			protocol.EndFrame(frame, 0)
			conn.Write(frame)
		}
	}
	c, err := client.Dial(t.Context(), "broker:1", client.Options{Dialer: func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go serve(far)
		return near, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestInvalidArgumentsAreRefusedWithoutARequest(t *testing.T) {
	ctx := t.Context()
	c := scripted(t, func(op protocol.Opcode, _ []byte) protocol.Body {
		t.Errorf("the broker has got %v", op)
		return nil
	})
	_, badGroup := MeasureGroup(ctx, c, "a b")
	_, noGroup := Subscriptions(ctx, c, "")
	errs := []error{
		badGroup, noGroup, PurgeTopic(ctx, c, "a b"), DeleteTopic(ctx, c, ""), DeleteGroup(ctx, c, ""),
		PauseGroup(ctx, c, "g", -time.Second), PauseGroup(ctx, c, "g", time.Microsecond), AddUser(ctx, c, "ann", "", nil),
	}
	for _, q := range []DelayedQuery{{Max: -1}, {PageSize: -1}, {After: "yesterday"}} {
		for _, err := range ListDelayed(ctx, c, "t", q) {
			errs = append(errs, err)
		}
	}
	for i, err := range errs {
		if !errors.Is(err, client.ErrInvalid) {
			t.Errorf("call %d gives %v", i, err)
		}
	}
}

func TestAPauseAndItsEndAreRulesOfTheGroup(t *testing.T) {
	var asked protocol.GroupRequest
	c := scripted(t, func(_ protocol.Opcode, request []byte) protocol.Body {
		asked.Decode(request)
		return nil
	})
	for want, change := range map[uint64]func() error{
		protocol.PauseForever: func() error { return PauseGroup(t.Context(), c, "g", 0) },
		protocol.EndPause:     func() error { return ResumeGroup(t.Context(), c, "g") },
	} {
		if err := change(); err != nil || asked.Name != "g" || asked.Rules != (protocol.GroupRules{PauseMs: want}) {
			t.Errorf("asked %+v for the pause %d: %v", asked, want, err)
		}
	}
}

func TestAbandonedTransferNamesTheOldLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := scripted(t, func(op protocol.Opcode, _ []byte) protocol.Body {
			if op == protocol.OpChangeCluster {
				return nil
			}
			return &protocol.ListMembersAnswer{Members: []protocol.Member{{Name: "a", Role: protocol.RoleLeader}}}
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _, err := TransferLead(ctx, c, "b")
		if !errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), `node "a" still led`) {
			t.Errorf("got %v", err)
		}
	})
}

func TestMeasureGroupReturnsEveryMeasure(t *testing.T) {
	c := scripted(t, func(protocol.Opcode, []byte) protocol.Body {
		return &protocol.MeasureGroupAnswer{
			SinceMs: 60_000, Acked: 3, WorkMs: 4000, WorkMaxMs: 2500, AckedLate: 1, Failures: 2, DeadMade: 3, Expired: 4, AliveStill: 5,
			RedeliveredExpired: 6, RedeliveredLost: 7, RedeliveredFailed: 8, RedeliveredPostponed: 9, RedeliveredReleased: 10, RedeliveredUnseen: 11, RedeliveredOther: 12,
			Renewals: 13, RenewalsRefused: 14, RenewalsUsedUp: 15, SessionsExpired: 16, Heartbeats: 1, BeatLateMs: 412, BeatLateMaxMs: 412, BeatsNearEnd: 17,
			Work: []protocol.TimeClass{{MostMs: 751, Count: 2}, {MostMs: 2559, Count: 1}}, BeatLate: []protocol.TimeClass{{MostMs: 415, Count: 1}},
		}
	})
	want := &GroupMeasures{
		Since:     time.Minute,
		Work:      Times{3, 4 * time.Second, 2500 * time.Millisecond, []TimeClass{{751 * time.Millisecond, 2}, {2559 * time.Millisecond, 1}}},
		AckedLate: 1, Failures: 2, DeadMade: 3, Expired: 4, ExpiredAlive: 5, Redelivered: Redelivered{6, 7, 8, 9, 10, 11, 12},
		Renewals: 13, RenewalsRefused: 14, RenewalsUsedUp: 15, SessionsExpired: 16, HeartbeatsNearEnd: 17,
		HeartbeatsLate: Times{1, 412 * time.Millisecond, 412 * time.Millisecond, []TimeClass{{415 * time.Millisecond, 1}}},
	}
	if got, err := MeasureGroup(t.Context(), c, "g"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v\nwant %+v", got, err, want)
	}
}

// TestQuantile: the time that a share of all stay within, never more than the longest.
func TestQuantile(t *testing.T) {
	x := Times{Count: 1000, Longest: 61 * time.Second, Classes: []TimeClass{{10 * time.Millisecond, 500}, {time.Second, 490}, {5 * time.Second, 9}, {62 * time.Second, 1}}}
	for q, want := range map[float64]time.Duration{
		0: 10 * time.Millisecond, 0.5: 10 * time.Millisecond, 0.501: time.Second, 0.99: time.Second, 0.999: 5 * time.Second, 1: 61 * time.Second,
	} {
		if got := x.Quantile(q); got != want {
			t.Errorf("%v of all take up to %v, not %v", q, got, want)
		}
	}
	if got := (&Times{}).Quantile(0.5); got != 0 {
		t.Errorf("%v of nothing", got)
	}
}

func TestGroupOffsetsReturnsQueuesAndOwners(t *testing.T) {
	c := scripted(t, func(protocol.Opcode, []byte) protocol.Body {
		return &protocol.QueryOffsetAnswer{
			GroupVersion: 4,
			Queues:       []protocol.QueueState{{Begin: 5, Committed: 2, End: 9}, {Committed: 3, End: 9, Session: 8, Claim: 11, MoveMs: 100}},
			Members:      []protocol.QueueMember{{Session: 8, Queues: 1, ConsumerID: "me", ClientInfo: "info"}},
		}
	})
	got, err := GroupOffsets(t.Context(), c, "g", "t")
	if err != nil {
		t.Fatal(err)
	}
	if got.GroupVersion != 4 || !slices.Equal(got.Queues, []QueueState{
		{Begin: 5, Committed: 2, End: 9}, {Queue: 1, Committed: 3, End: 9, Owner: 8, Claim: 11, Move: 100 * time.Millisecond},
	}) || !slices.Equal(got.Members, []QueueMember{{SessionID: 8, Queues: 1, ConsumerID: "me", ClientInfo: "info"}}) {
		t.Errorf("got %+v", got)
	}
	if got.Queues[0].Backlog() != 4 || got.Queues[1].Backlog() != 6 {
		t.Errorf("backlogs of %d and %d", got.Queues[0].Backlog(), got.Queues[1].Backlog())
	}
}

func TestAListOfDelayedMessagesContinuesAtItsMark(t *testing.T) {
	const stored = 10
	c := scripted(t, func(_ protocol.Opcode, request []byte) protocol.Body {
		var r protocol.FindDelayedRequest
		r.Decode(request)
		page := &protocol.ListDelayedAnswer{Pending: stored}
		for n := r.Page.Behind + 1; n <= min(r.Page.Behind+uint64(r.Page.Max), stored); n++ {
			page.Rows, page.Next = append(page.Rows, protocol.DelayedRow{Handle: n, DueMs: 1000}), n%stored
		}
		return page
	})
	var handles []uint64
	for q := (DelayedQuery{Max: 4, PageSize: 3}); q.After != "" || handles == nil; {
		for x, err := range ListDelayed(t.Context(), c, "t", q) {
			if err != nil {
				t.Fatal(err)
			}
			handles, q.After = append(handles, x.ID.Handle), x.Mark
		}
	}
	if want := []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}; !slices.Equal(handles, want) {
		t.Errorf("got %v, want %v", handles, want)
	}
}
