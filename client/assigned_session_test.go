package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// pullAnswer has the messages from offset on, one for each body.
func pullAnswer(t testing.TB, from uint64, bodies ...string) *protocol.PullAnswer {
	a := &protocol.PullAnswer{Next: from + uint64(len(bodies)), End: from + uint64(len(bodies))}
	for i, x := range bodies {
		r := messageRecord(t, from+uint64(i), codec.Message{Body: []byte(x)})
		a.Rows = append(a.Rows, protocol.RecordRange{Offset: uint32(len(a.Records)), Length: uint32(len(r))})
		a.Records = append(a.Records, r...)
	}
	return a
}

func TestJoinTopic(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		var share *Share
		join := func(o JoinOptions) func() error {
			return going(func() (err error) { share, err = s.JoinTopic(t.Context(), "t", o); return err })
		}
		wait := join(JoinOptions{FilterTags: []string{"x"}, StartAt: time.UnixMilli(5), Create: true})
		var m protocol.JoinTopicRequest
		r := p.expect(protocol.OpJoinTopic, &m)
		if m.Session != 77 || m.Topic != "t" || !slices.Equal(m.FilterTags, []string{"x"}) || m.Start != protocol.StartTime || m.StartTimeMs != 5 ||
			r.Flags != protocol.FlagCreate {
			t.Errorf("got %+v, flags %d", m, r.Flags)
		}
		p.answer(r, protocol.OK, &protocol.JoinTopicAnswer{
			GroupVersion: 12, Queues: 8, Members: 3, Own: []protocol.OwnedQueue{{Queue: 2, Claim: 5, Offset: 70}, {Queue: 4, Claim: 6, MoveMs: 1500}},
		})
		ok(t, wait())
		if share.GroupVersion != 12 || share.Queues != 8 || share.Members != 3 || !slices.Equal(share.Own, []OwnedQueue{
			{Topic: "t", Queue: 2, Claim: 5, Offset: 70}, {Topic: "t", Queue: 4, Claim: 6, Move: 1500 * time.Millisecond},
		}) {
			t.Errorf("got %+v", share)
		}
		own := share.Own
		wait = join(JoinOptions{})
		p.refuse(p.expect(protocol.OpJoinTopic, nil), protocol.GroupModeConflict, "no")
		wantErr(t, wait(), ErrGroupMode)
		_, err := s.JoinTopic(t.Context(), "", JoinOptions{})
		wantErr(t, err, ErrInvalid)

		wait = going(func() error { return s.GiveUpQueues(t.Context(), "t", own...) })
		var g protocol.GiveUpQueuesRequest
		p.answer(p.expect(protocol.OpGiveUpQueues, &g), protocol.OK, nil)
		ok(t, wait())
		if g.Session != 77 || g.Topic != "t" || !slices.Equal(g.Queues, []protocol.ClaimedQueue{{Queue: 2, Claim: 5}, {Queue: 4, Claim: 6}}) {
			t.Errorf("got %+v", g)
		}
	})
}

// A push announces that the queues were reassigned. A session that misses it finds out from a heartbeat.
func TestQueuesChanged(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		changed := func() bool {
			synctest.Wait()
			select {
			case <-s.QueuesChanged():
				return true
			default:
				return false
			}
		}
		p.push(protocol.OpQueuesChanged, protocol.OK, &protocol.QueuesChanged{Session: 78, Topic: "t"})
		p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{GroupVersion: 9})
		if changed() {
			t.Error("without a change")
		}
		p.push(protocol.OpQueuesChanged, protocol.OK, &protocol.QueuesChanged{Session: 77, Topic: "t"})
		if !changed() {
			t.Error("not told by the push")
		}
		p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{GroupVersion: 10})
		if !changed() {
			t.Error("not told by the heartbeat")
		}
		p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{GroupVersion: 8})
		if !changed() {
			t.Error("not told of a version of before")
		}
		p.close()
		b.accept()
		if !changed() {
			t.Error("not told when there was no connection for a while")
		}
	})
}

func TestPull(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		var got *Pulled
		pull := func(ctx context.Context, o PullOptions) func() error {
			return going(func() (err error) { got, err = s.Pull(ctx, o); return err })
		}
		o := PullOptions{Topic: "t", Queue: 5, Claim: 9, Offset: 40, Max: 16, MaxBytes: 1000, Await: time.Minute}
		wait := pull(t.Context(), o)
		var m protocol.PullRequest
		p.expect(protocol.OpPull, &m)
		want := protocol.PullRequest{Session: 77, Claim: 9, Offset: 40, MaxBytes: 1000, AwaitMs: 60_000, Max: 16, Queue: 5, Topic: "t"}
		if m != want {
			t.Errorf("got %+v", m)
		}
		p.close() // it is repeated as it was
		p = b.accept()
		r := p.expect(protocol.OpPull, &m)
		if m != want {
			t.Errorf("got %+v", m)
		}
		a := pullAnswer(t, 41, "a", "b")
		a.Next, a.End, a.Damaged = 50, 60, 2
		for range 15 { // a pull may wait: the connection is not given up
			p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{})
		}
		p.answer(r, protocol.OK, a)
		ok(t, wait())
		if len(got.Messages) != 2 || got.Messages[0].Offset != 41 || got.Messages[1].Offset != 42 || got.Next != 50 || got.End != 60 || got.Damaged != 2 || got.Move != 0 {
			t.Errorf("got %+v", got)
		}
		body, err := got.Messages[1].Body()
		if ok(t, err); string(body) != "b" {
			t.Errorf("body %q", body)
		}
	})
}

func TestPullRefused(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		for _, o := range []PullOptions{{Max: 257}, {Max: -1}, {MaxBytes: protocol.MaxPopBytes + 1}, {Queue: -1}, {Queue: protocol.MaxQueuesPerTopic}} {
			o.Topic = "t"
			_, err := s.Pull(t.Context(), o)
			wantErr(t, err, ErrInvalid)
		}
		wait := going(func() error { _, err := s.Pull(t.Context(), PullOptions{Topic: "t"}); return err })
		p.answer(p.expect(protocol.OpPull, nil), protocol.NotOwner, &protocol.ErrorBody{Reason: protocol.ReasonMoved})
		err := wait()
		wantErr(t, err, ErrNotOwner)
		if e, _ := errors.AsType[*StatusError](err); e == nil || e.Reason != ReasonMoved {
			t.Errorf("got %v", err)
		}
		wait = going(func() error { _, err := s.Pull(t.Context(), PullOptions{Topic: "t"}); return err })
		p.refuse(p.expect(protocol.OpPull, nil), protocol.SessionNotFound, "")
		wantErr(t, wait(), ErrSessionNotFound)
		wantErr(t, s.Err(), ErrSessionNotFound)
	})
}

func TestCommitOffsets(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		var got []CommitResult
		offsets := []QueueOffset{{Queue: 1, Claim: 5, Offset: 10}, {Queue: 2, Claim: 6, Offset: 20}, {Queue: 3, Claim: 7, Offset: 30}}
		wait := going(func() (err error) { got, err = s.CommitOffsets(t.Context(), "t", offsets); return err })
		var m protocol.CommitOffsetRequest
		r := p.expect(protocol.OpCommitOffset, &m)
		if m.Session != 77 || m.Topic != "t" || !slices.Equal(m.Queues, []protocol.QueueOffset{{Queue: 1, Claim: 5, Offset: 10}, {Queue: 2, Claim: 6, Offset: 20}, {Queue: 3, Claim: 7, Offset: 30}}) {
			t.Errorf("got %+v", m)
		}
		p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: []protocol.CommitResult{
			{Offset: 10}, {Status: protocol.NotOwner, Reason: protocol.ReasonReset}, {Status: protocol.Invalid, Offset: 25},
		}})
		wantErr(t, wait(), ErrNotOwner)
		if text := got[2].Err.Error(); !strings.Contains(text, "offset 30, which is beyond the end, 25") {
			t.Error(text)
		}
		if len(got) != 3 || got[0] != (CommitResult{Committed: 10}) || got[2].Committed != 25 {
			t.Fatalf("got %+v", got)
		}
		wantErr(t, got[1].Err, ErrNotOwner)
		wantErr(t, got[2].Err, ErrInvalid)

		wait = going(func() error { _, err := s.CommitOffsets(t.Context(), "t", offsets); return err })
		p.answer(p.expect(protocol.OpCommitOffset, nil), protocol.OK, &protocol.CommitOffsetAnswer{})
		if wait() == nil {
			t.Error("an answer with too few results was taken")
		}
	})
}
