package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// deadStore plays a broker with dead letters of group billing. It belongs to the goroutine that serves, and to the test
// while no call is under way.
type deadStore struct {
	t       *testing.T
	letters []protocol.DeadLetter // by topic, queue and offset
	pageMax int                   // rows of a page, whatever is asked for
	deleted map[string]bool       // topics
	unfound bool                  // FIND_MESSAGE finds nothing
	mute    protocol.Opcode       // is not answered
	before  func(op protocol.Opcode)

	refuseSends protocol.Status

	retried, dropped []codec.MessageID
	sent             map[string]int // messages by topic and unique key
	lists            int            // requests
}

func (d *deadStore) serve(p *peer) {
	for {
		select {
		case r := <-p.frames:
			if d.before != nil {
				d.before(r.Opcode)
			}
			if r.Opcode != d.mute {
				d.answer(p, r)
			}
		case <-p.gone:
			return
		}
	}
}

func (d *deadStore) answer(p *peer, r request) {
	switch r.Opcode {
	case protocol.OpListDead:
		d.list(p, r)
	case protocol.OpRetryDead, protocol.OpDropDead:
		d.handle(p, r)
	case protocol.OpFindMessage:
		var m protocol.FindMessageRequest
		d.read(r, &m)
		a := &protocol.FindMessageAnswer{}
		if i := d.index(func(x *protocol.DeadLetter) bool { return x.MessageID == m.MessageID }); i >= 0 && !d.unfound {
			x := &d.letters[i]
			a = &protocol.FindMessageAnswer{State: protocol.MessageQueued, MessageID: x.MessageID, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset}
		}
		p.answer(r, protocol.OK, a)
	case protocol.OpSend:
		d.store(p, r)
	case protocol.OpShowAttempts:
		p.answer(r, protocol.OK, &protocol.ShowAttemptsAnswer{Checkpoint: []byte("row 7"), Attempts: []protocol.Attempt{
			{End: protocol.AttemptFailed, Number: 2, RanMs: 1500, EndedMs: 5000, Session: 9, ConsumerID: "w", Error: "no money"},
			{End: protocol.AttemptExpired, Number: 1, RanMs: 30_000, EndedMs: 1000},
		}})
	default:
		d.t.Errorf("unexpected %s", r.Opcode)
	}
}

func (d *deadStore) read(r request, body protocol.Body) {
	if err := body.Decode(r.body); err != nil {
		d.t.Error(err)
	}
}

func (d *deadStore) index(f func(x *protocol.DeadLetter) bool) int {
	for i := range d.letters {
		if f(&d.letters[i]) {
			return i
		}
	}
	return -1
}

// mark is where a letter lies: the subscription of a topic is the length of its name.
func mark(x *protocol.DeadLetter) protocol.DeadMark {
	return protocol.DeadMark{Sub: uint32(len(x.Topic)), Queue: x.Queue, Offset: x.Offset}
}

func (d *deadStore) list(p *peer, r request) {
	d.lists++
	var m protocol.ListDeadRequest
	d.read(r, &m)
	switch {
	case m.Group != "billing":
		p.refuse(r, protocol.GroupNotFound, "there is no group "+m.Group)
		return
	case d.deleted[m.Topic]:
		p.refuse(r, protocol.TopicNotFound, "there is no topic "+m.Topic)
		return
	}
	a := &protocol.ListDeadAnswer{}
	looked := 0
	for i := range d.letters {
		x := d.letters[i]
		if m.Topic != "" && x.Topic != m.Topic {
			continue
		}
		a.Dead++
		at := mark(&x)
		if before := at.Sub < m.From.Sub || at.Sub == m.From.Sub && (at.Queue < m.From.Queue || at.Queue == m.From.Queue && at.Offset < m.From.Offset); before {
			continue
		}
		if looked == d.pageMax || len(a.Rows) == int(m.Max) {
			if !a.More {
				a.More, a.Next = true, at
			}
			continue
		}
		looked++
		if m.Print == 0 || m.Print == x.Print {
			if !m.Bodies {
				x.Record = nil
			}
			a.Rows = append(a.Rows, x)
		}
	}
	p.answer(r, protocol.OK, a)
}

func (d *deadStore) handle(p *peer, r request) {
	var m protocol.DeadRequest
	d.read(r, &m)
	if d.deleted[m.Topic] {
		p.refuse(r, protocol.TopicNotFound, "there is no topic "+m.Topic)
		return
	}
	a := &protocol.DeadAnswer{}
	for _, e := range m.Entries {
		i := d.index(func(x *protocol.DeadLetter) bool {
			return x.Topic == m.Topic && x.Queue == e.Queue && x.Offset == e.Offset && x.Token == e.Token
		})
		if i < 0 {
			a.Results = append(a.Results, protocol.NotDead)
			continue
		}
		a.Results = append(a.Results, protocol.OK)
		done := &d.retried
		if r.Opcode == protocol.OpDropDead {
			done = &d.dropped
		}
		*done = append(*done, d.letters[i].MessageID)
		d.letters = slices.Delete(d.letters, i, i+1)
	}
	p.answer(r, protocol.OK, a)
}

func (d *deadStore) store(p *peer, r request) {
	var m protocol.SendRequest
	d.read(r, &m)
	if d.refuseSends != 0 {
		p.refuse(r, d.refuseSends, "no "+m.Topic)
		return
	}
	a := &protocol.SendAnswer{}
	for _, payload := range m.Messages {
		var v codec.View
		if err := v.Parse(payload); err != nil {
			d.t.Error(err)
		}
		d.sent[m.Topic+" "+string(v.UniqueKey)]++
		a.Results = append(a.Results, protocol.SendResult{MessageID: codec.NewMessageID(9, uint64(len(d.sent)))})
	}
	p.answer(r, protocol.OK, a)
}

// newDeadStore has n letters on each topic. Every third one has the error of its kind, and they died a minute apart.
func newDeadStore(t *testing.T, n int, topics ...string) *deadStore {
	d := &deadStore{t: t, pageMax: 1000, deleted: map[string]bool{}, sent: map[string]int{}}
	for _, topic := range topics {
		for i := range n {
			x := protocol.DeadLetter{
				Topic: topic, Queue: uint16(2 * i / n), Offset: uint64(i), Token: 7<<32 | uint64(i), MessageID: codec.NewMessageID(uint32(len(topic)), uint64(i+1)),
				Key: fmt.Sprint("order-", i), BornMs: 1000, DiedMs: uint64(i+1) * 60_000, Bytes: 100, Attempts: 26, Failures: 25,
				End: protocol.AttemptFailed, Print: uint64(i%3 + 1), ConsumerID: "w", Error: fmt.Sprintf("kind %d: order %d refused", i%3+1, i),
				Record: messageRecord(t, uint64(i), codec.Message{Key: fmt.Sprint("order-", i), Tag: "tag", Body: []byte(topic)}),
			}
			if i == 5 {
				x.End, x.Print, x.Error = protocol.AttemptExpired, 0, ""
			}
			d.letters = append(d.letters, x)
		}
	}
	return d
}

// withDead runs a test with a client and a broker that has n letters on each topic.
func withDead(t *testing.T, n int, topics []string, f func(t *testing.T, c *Client, d *deadStore)) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		d := newDeadStore(t, n, topics...)
		go d.serve(p)
		f(t, c, d)
		c.Close()
		<-p.gone
	})
}

func TestDeadLettersOfAllPages(t *testing.T) {
	withDead(t, 1250, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		d.pageMax = 400
		var want []codec.MessageID
		for i := range d.letters {
			want = append(want, d.letters[i].MessageID)
		}
		var got []codec.MessageID
		for letter, err := range c.DeadLetters(t.Context(), "billing", DeadQuery{}) {
			ok(t, err)
			got = append(got, codec.MessageID(letter.ID))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d letters are listed, not %d in their order", len(got), len(want))
		}
		for letter, err := range c.DeadLetters(t.Context(), "billing", DeadQuery{}) {
			ok(t, err)
			want := DeadLetter{
				ID: d.letters[0].MessageID, Topic: "a", Token: 7 << 32, Key: "order-0", BornAt: time.UnixMilli(1000), DiedAt: time.UnixMilli(60_000), Bytes: 100,
				Attempts: 26, Failures: 25, End: AttemptFailed, Kind: "0000000000000001", Error: "kind 1: order 0 refused", ConsumerID: "w",
			}
			if *letter != want {
				t.Errorf("%+v\nwant %+v", *letter, want)
			}
			break
		}
	})
}

func TestDeadLettersThatAQueryMeans(t *testing.T) {
	withDead(t, 30, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		d.pageMax = 7 // so that pages come without a letter that fits
		minute := func(n int) time.Time { return time.UnixMilli(int64(n) * 60_000) }
		for _, x := range []struct {
			q    DeadQuery
			want string // offsets
		}{
			{DeadQuery{Topic: "a", Kind: "0000000000000002"}, "1 4 7 10 13 16 19 22 25 28"},
			{DeadQuery{Topic: "a", Kind: "expired"}, "5"},
			{DeadQuery{Error: "ORDER 11 "}, "11 11"},
			{DeadQuery{Error: "order 77"}, ""},
			{DeadQuery{Topic: "bb", DiedBefore: minute(4)}, "0 1 2"},
			{DeadQuery{Topic: "bb", DiedAfter: minute(28)}, "28 29"},
			{DeadQuery{Key: "order-9"}, "9 9"},
			{DeadQuery{ID: MessageID(codec.NewMessageID(2, 18))}, "17"},
			{DeadQuery{ID: MessageID(codec.NewMessageID(1, 1))}, "0"},
			{DeadQuery{ID: MessageID(codec.NewMessageID(2, 18)), Topic: "a"}, ""},
			{DeadQuery{ID: MessageID(codec.NewMessageID(2, 18)), Kind: "0000000000000001"}, ""},
			{DeadQuery{ID: MessageID(codec.NewMessageID(3, 18))}, ""},
			{DeadQuery{Topic: "a", Error: "kind 1", DiedAfter: minute(20), DiedBefore: minute(30), Key: "order-21"}, "21"},
		} {
			for _, unfound := range []bool{false, true} { // by its id: found at once, or by looking through all
				d.unfound, d.lists = unfound, 0
				var got []string
				for letter, err := range c.DeadLetters(t.Context(), "billing", x.q) {
					ok(t, err)
					got = append(got, fmt.Sprint(letter.Offset))
				}
				if strings.Join(got, " ") != x.want {
					t.Errorf("%+v: %v, want %s", x.q, got, x.want)
				}
				if x.q.ID != (MessageID{}) && !unfound && x.want != "" && d.lists > 2 {
					t.Errorf("%d pages for the message %s", d.lists, x.q.ID)
				}
			}
		}
		for _, x := range []struct {
			group string
			q     DeadQuery
			want  error
		}{
			{"nobody", DeadQuery{}, ErrGroupNotFound}, {"a b", DeadQuery{}, ErrInvalid}, {"billing", DeadQuery{Topic: "a b"}, ErrInvalid},
			{"billing", DeadQuery{Kind: "refused"}, ErrInvalid}, {"billing", DeadQuery{Kind: "12"}, ErrInvalid}, {"billing", DeadQuery{Kind: "0000000000000000"}, ErrInvalid},
		} {
			listed := 0
			for letter, err := range c.DeadLetters(t.Context(), x.group, x.q) {
				wantErr(t, err, x.want)
				if listed++; letter != nil || listed > 1 {
					t.Errorf("%s, %+v: %+v", x.group, x.q, letter)
				}
			}
			if listed == 0 {
				t.Errorf("%s, %+v: no error", x.group, x.q)
			}
			_, err := c.DropDead(t.Context(), x.group, x.q, DeadOptions{Everything: true})
			wantErr(t, err, x.want)
		}
	})
}

func findDeadLetter(t *testing.T, c *Client, id MessageID) *DeadLetter {
	t.Helper()
	for letter, err := range c.DeadLetters(t.Context(), "billing", DeadQuery{ID: id, Messages: true}) {
		ok(t, err)
		return letter
	}
	t.Fatalf("no dead letter has the id %v", id)
	return nil
}

func TestDeadLetterWithItsAttempts(t *testing.T) {
	withDead(t, 30, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		letter := findDeadLetter(t, c, MessageID(codec.NewMessageID(2, 18)))
		history, err := c.ShowAttempts(t.Context(), "billing", letter.Topic, letter.Queue, letter.Offset)
		ok(t, err)
		body, err := letter.Message.Body()
		if ok(t, err); string(body) != "bb" || letter.Offset != 17 || letter.Message.Tag() != "tag" {
			t.Errorf("%+v, %s", letter, body)
		}
		want := []Attempt{
			{End: AttemptFailed, Number: 2, Ran: 1500 * time.Millisecond, EndedAt: time.UnixMilli(5000), SessionID: 9, ConsumerID: "w", Error: "no money"},
			{End: AttemptExpired, Number: 1, Ran: 30 * time.Second, EndedAt: time.UnixMilli(1000)},
		}
		if !slices.Equal(history.Attempts, want) || string(history.Checkpoint) != "row 7" {
			t.Errorf("%+v", history)
		}
		_, err = c.ShowAttempts(t.Context(), "billing", "a", -1, 0)
		wantErr(t, err, ErrInvalid)
		_, err = c.ShowAttempts(t.Context(), "billing", "a b", 0, 0)
		wantErr(t, err, ErrInvalid)
	})
}

// A broker that does not answer ends the list after the time for one answer, however long the list may take.
func TestDeadLettersOfASilentBroker(t *testing.T) {
	withDead(t, 3, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		d.mute = protocol.OpListDead
		began := time.Now()
		for _, err := range c.DeadLetters(t.Context(), "billing", DeadQuery{AnswerWithin: 10 * time.Second}) {
			wantErr(t, err, context.DeadlineExceeded)
		}
		if took := time.Since(began); took != 10*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

func TestDeadLetterIsFoundByIDWhileEarlierMessagesDie(t *testing.T) {
	withDead(t, 30, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		alive := d.letters[:29]
		id := d.letters[29].MessageID
		d.letters = slices.Clone(d.letters[29:])
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpListDead && d.lists > 0 {
				d.letters = slices.Insert(d.letters, 0, alive[len(alive)-1])
				alive = alive[:len(alive)-1]
			}
		}
		findDeadLetter(t, c, id)
		_, err := c.RetryDead(t.Context(), "billing", DeadQuery{ID: id}, DeadOptions{})
		if ok(t, err); !slices.Equal(d.retried, []codec.MessageID{id}) {
			t.Errorf("retried %v, want %v", d.retried, id)
		}
	})
}

func wantDead(t *testing.T, got DeadResult, matched, done, gone, failed uint64) {
	t.Helper()
	if got.Matched != matched || got.Done != done || got.Gone != gone || got.Failed != failed {
		t.Errorf("%+v, want %d matched, %d done, %d gone, %d failed", got, matched, done, gone, failed)
	}
}

// Everything that matches is handled, on all pages, and nothing else.
func TestRetryAndDropOfAllThatMatches(t *testing.T) {
	withDead(t, 3000, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		kind := DeadQuery{Kind: "0000000000000002"}
		r, err := c.RetryDead(t.Context(), "billing", kind, DeadOptions{DryRun: true})
		ok(t, err)
		wantDead(t, r, 2000, 0, 0, 0)
		refuse := errors.New("not now")
		_, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{Found: func(r DeadResult) error {
			wantDead(t, r, 2000, 0, 0, 0)
			return refuse
		}})
		wantErr(t, err, refuse)
		if len(d.retried) != 0 {
			t.Errorf("%d letters are retried by a dry run, or although the caller does not want it", len(d.retried))
		}
		reports := 0
		r, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{Progress: func(r DeadResult) { reports++ }})
		ok(t, err)
		wantDead(t, r, 2000, 2000, 0, 0)
		if reports < 4 || len(d.retried) != 2000 || len(d.letters) != 4000 {
			t.Errorf("%d reports, %d retried, %d left", reports, len(d.retried), len(d.letters))
		}
		r, err = c.RetryDead(t.Context(), "billing", kind, DeadOptions{})
		ok(t, err)
		wantDead(t, r, 0, 0, 0, 0)
		r, err = c.DropDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Everything: true})
		ok(t, err)
		wantDead(t, r, 4000, 4000, 0, 0)
		if len(d.dropped) != 4000 || len(d.letters) != 0 {
			t.Errorf("%d dropped, %d left", len(d.dropped), len(d.letters))
		}
		_, err = c.DropDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "a"})
		wantErr(t, err, ErrInvalid)
		_, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: -1})
		wantErr(t, err, ErrInvalid)
	})
}

// An interrupted run tells what it has done, and the same call does the rest.
func TestRetryGoesOnAfterAnInterruption(t *testing.T) {
	withDead(t, 300, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		var all []codec.MessageID
		for i := range d.letters {
			all = append(all, d.letters[i].MessageID)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		began := time.Now()
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead && time.Since(began) > 900*time.Millisecond {
				stop() // while the request is under way
			}
		}
		r, err := c.RetryDead(ctx, "billing", DeadQuery{}, DeadOptions{Rate: 100})
		wantErr(t, err, context.Canceled)
		synctest.Wait()
		if done := uint64(len(d.retried)); r.Done != done || done < 90 || done > 110 {
			t.Errorf("%+v is said to be done, %d are", r, done)
		}
		d.before = nil
		rest, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: 100})
		ok(t, err)
		wantDead(t, rest, 300-r.Done, 300-r.Done, 0, 0)
		if !slices.Equal(d.retried, all) {
			t.Errorf("%d letters were retried, not each of %d once", len(d.retried), len(all))
		}
		if took := time.Since(began); took < 2800*time.Millisecond || took > 3100*time.Millisecond {
			t.Errorf("300 letters at 100 a second took %v", took)
		}
	})
}

// Jobs that fail again at once are not tried for ever.
func TestRetryLeavesWhatDiesMeanwhile(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		last := d.letters[9]
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead {
				last.Offset++
				last.DiedMs += 60_000
				d.letters = append(d.letters, last)
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{Rate: 10})
		ok(t, err)
		if wantDead(t, r, 10, 10, 0, 0); len(d.letters) != 10 {
			t.Errorf("%d letters are left", len(d.letters))
		}
	})
}

// Dead letters that another client has handled since they were listed, and those of a deleted topic, are counted
// separately.
func TestRetryOfWhatIsGone(t *testing.T) {
	withDead(t, 10, []string{"a", "bb", "ccc"}, func(t *testing.T, c *Client, d *deadStore) {
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpRetryDead && !d.deleted["bb"] {
				d.letters = slices.Delete(d.letters, 2, 5)
				d.deleted["bb"] = true
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{})
		ok(t, err)
		wantDead(t, r, 30, 17, 13, 0)
		_, err = c.RetryDead(t.Context(), "billing", DeadQuery{Topic: "bb"}, DeadOptions{})
		wantErr(t, err, ErrTopicNotFound)
	})
}

// A letter that is sent to a topic is dropped once its message is stored. A run that ends in between names the message
// as before, so that it is stored once.
func TestRetryToATopic(t *testing.T) {
	withDead(t, 10, []string{"a", "bb"}, func(t *testing.T, c *Client, d *deadStore) {
		d.letters[3].Record = []byte("damaged")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		d.mute = protocol.OpDropDead
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpDropDead {
				stop()
			}
		}
		r, err := c.RetryDead(ctx, "billing", DeadQuery{}, DeadOptions{To: "again"})
		wantErr(t, err, context.Canceled)
		synctest.Wait()
		wantDead(t, r, 20, 0, 0, 1)
		if len(d.sent) != 9 || len(d.letters) != 20 {
			t.Errorf("%d messages are sent, %d letters left", len(d.sent), len(d.letters))
		}

		d.mute, d.before = 0, nil
		r, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "again"})
		if wantDead(t, r, 20, 19, 0, 1); err == nil || !strings.Contains(err.Error(), "1 dead letters could not be sent to again") {
			t.Errorf("error %v", err)
		}
		if len(d.sent) != 19 || len(d.dropped) != 19 || len(d.letters) != 1 || len(d.retried) != 0 {
			t.Errorf("%d messages are sent, %d letters dropped, %d left", len(d.sent), len(d.dropped), len(d.letters))
		}
		for name := range d.sent {
			if !strings.HasPrefix(name, "again dead letter 0000000") {
				t.Errorf("a message is named %q", name)
			}
		}

		d.letters = newDeadStore(t, 10, "a").letters
		d.refuseSends = protocol.TopicNotFound
		r, err = c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "nowhere"})
		wantErr(t, err, ErrTopicNotFound)
		if wantDead(t, r, 10, 0, 0, 0); len(d.letters) != 10 {
			t.Errorf("%d letters are left", len(d.letters))
		}
	})
}

// Bodies are sent a few at a time: decompressed they may be much longer than a page.
func TestRetryToATopicWithLongBodies(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		long := codec.Message{Body: make([]byte, 3<<20)}
		if err := long.Compress(codec.Zstd); err != nil {
			t.Fatal(err)
		}
		for i := range d.letters {
			d.letters[i].Record = messageRecord(t, uint64(i), long)
		}
		drops := 0
		d.before = func(op protocol.Opcode) {
			if op == protocol.OpDropDead {
				drops++
			}
		}
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{}, DeadOptions{To: "again"})
		ok(t, err)
		if wantDead(t, r, 10, 10, 0, 0); drops != 10 {
			t.Errorf("%d requests", drops)
		}
	})
}

// A broker that goes away ends a run after the time for one answer.
func TestRetryWithoutAnAnswer(t *testing.T) {
	withDead(t, 10, []string{"a"}, func(t *testing.T, c *Client, d *deadStore) {
		d.mute = protocol.OpRetryDead
		began := time.Now()
		r, err := c.RetryDead(t.Context(), "billing", DeadQuery{AnswerWithin: 10 * time.Second}, DeadOptions{})
		if took := time.Since(began); took != 10*time.Second || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v after %v", err, took)
		}
		wantDead(t, r, 10, 0, 0, 0)
	})
}
