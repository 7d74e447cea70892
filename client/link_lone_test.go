package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// lent returns a producer whose next Send borrows the connection, and a function that tells how many sends have done so.
func lent(t *testing.T, b *fakeBroker) (*Client, *Producer, *peer, func() uint32) {
	c, broker := b.client(Options{})
	synctest.Wait()
	loan := &c.link.conn.loan
	loan.possible = true // the fake broker always reads
	p := c.Producer(ProducerOptions{})
	for i := range uint64(lendAfter) {
		sendOne(t, p, broker, i)
	}
	return c, p, broker, loan.uses.Load
}

func sendOne(t *testing.T, p *Producer, broker *peer, offset uint64) {
	t.Helper()
	wait := sending(p, t.Context(), &Message{Topic: "t"})
	broker.stored(broker.expect(protocol.OpSend, nil), offset)
	wantOffset(t, wait, offset)
	synctest.Wait()
}

func wantOffset(t *testing.T, wait func() (SendResult, error), offset uint64) {
	t.Helper()
	if r, err := wait(); err != nil || r.Offset != offset {
		t.Fatalf("offset %d and error %v, want offset %d", r.Offset, err, offset)
	}
}

func TestLoneSenderBorrowsTheConnectionUntilItPauses(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		_, p, broker, borrowed := lent(t, b)
		for i := range uint64(10) {
			sendOne(t, p, broker, 100+i)
			time.Sleep(lendFor / 3)
		}
		time.Sleep(2 * lendFor)
		sendOne(t, p, broker, 200)
		if n := borrowed(); n != 10 {
			t.Errorf("%d sends borrowed the connection, want 10", n)
		}
		nothingLeft(t, p)
	})
}

func TestBorrowerReturnsWhenItsContextEnds(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		_, p, broker, borrowed := lent(t, b)
		ctx, cancel := context.WithCancel(t.Context())
		wait, began := sending(p, ctx, &Message{Topic: "t"}), time.Now()
		late := broker.expect(protocol.OpSend, nil)
		cancel()
		_, err := wait()
		wantErr(t, err, context.Canceled, ErrOutcomeUnknown)
		if borrowed() != 1 || time.Since(began) != 0 {
			t.Errorf("%d sends borrowed the connection, and the send returned after %v", borrowed(), time.Since(began))
		}
		broker.stored(late, 7)
		sendOne(t, p, broker, 8)
	})
}

func TestBorrowerReturnsWhenAContextOfSeveralCallsEnds(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		_, p, broker, borrowed := lent(t, b)
		sendWith := func(ctx context.Context, times int) {
			for range times {
				wait := sending(p, ctx, &Message{Topic: "t"})
				broker.stored(broker.expect(protocol.OpSend, nil), 7)
				wantOffset(t, wait, 7)
			}
		}
		earlier, cancelEarlier := context.WithCancel(t.Context())
		ctx, cancel := context.WithCancel(t.Context())
		sendWith(earlier, 3)
		sendWith(ctx, 1)
		cancelEarlier() // this must not end the loan
		synctest.Wait()
		sendWith(ctx, 2)
		wait, began := sending(p, ctx, &Message{Topic: "t"}), time.Now()
		broker.expect(protocol.OpSend, nil)
		cancel()
		_, err := wait()
		wantErr(t, err, context.Canceled, ErrOutcomeUnknown)
		if borrowed() != 7 || time.Since(began) != 0 {
			t.Errorf("%d of 7 sends borrowed the connection, and the last returned after %v", borrowed(), time.Since(began))
		}
	})
}

func TestBorrowerSendsNothingIfItsContextHasEnded(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		_, p, broker, borrowed := lent(t, b)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := p.Send(ctx, &Message{Topic: "t"})
		broker.quiet()
		wantErr(t, err, context.Canceled)
		notErr(t, err, ErrOutcomeUnknown)
		if sendOne(t, p, broker, 8); borrowed() != 1 {
			t.Errorf("%d sends borrowed the connection, want 1", borrowed())
		}
		nothingLeft(t, p)
	})
}

func TestOtherCallsDoNotWaitForTheBorrower(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		_, p, broker, borrowed := lent(t, b)
		first, began := sending(p, t.Context(), &Message{Topic: "t"}), time.Now()
		slow := broker.expect(protocol.OpSend, nil)
		sendOne(t, p, broker, 9)
		if borrowed() != 1 || time.Since(began) != 0 {
			t.Errorf("%d sends borrowed the connection, and the second took %v", borrowed(), time.Since(began))
		}
		broker.stored(slow, 8)
		wantOffset(t, first, 8)
	})
}

func TestBorrowerLeavesOtherFramesToTheReader(t *testing.T) {
	answer := func(r request) []byte {
		h := protocol.Header{Opcode: r.Opcode, Flags: protocol.FlagAnswer, RequestID: r.RequestID}
		b := (&protocol.SendAnswer{Results: []protocol.SendResult{{Offset: 8}}}).Append(protocol.BeginFrame(nil, h))
		protocol.EndFrame(b, 0)
		return b
	}
	drain := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpDrain, Flags: protocol.FlagPush})
	for name, pieces := range map[string]func(a []byte) [][]byte{
		"push first":    func(a []byte) [][]byte { return [][]byte{drain, a} },
		"push behind":   func(a []byte) [][]byte { return [][]byte{slices.Concat(a, drain)} },
		"cut in header": func(a []byte) [][]byte { return [][]byte{a[:5], slices.Concat(a[5:], drain)} },
		"cut in body":   func(a []byte) [][]byte { return [][]byte{a[:len(a)-1], slices.Concat(a[len(a)-1:], drain)} },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				c, p, broker, borrowed := lent(t, b)
				wait, began := sending(p, t.Context(), &Message{Topic: "t"}), time.Now()
				for _, piece := range pieces(answer(broker.expect(protocol.OpSend, nil))) {
					broker.raw(piece)
					synctest.Wait()
				}
				wantOffset(t, wait, 8)
				if draining := c.link.draining.Load(); !draining || borrowed() != 1 || time.Since(began) != 0 {
					t.Errorf("push seen: %v; %d sends borrowed; took %v", draining, borrowed(), time.Since(began))
				}
			})
		})
	}
}

func TestLostConnectionIsNoticedWhileItIsLent(t *testing.T) {
	for _, when := range []string{"idle", "before the write", "before the answer"} {
		t.Run(when, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				c, p, broker, _ := lent(t, b)
				send := func() func() (SendResult, error) { return sending(p, t.Context(), &Message{Topic: "t"}) }
				var wait func() (SendResult, error)
				switch old := c.link.conn; when {
				case "idle":
					broker.close()
					time.Sleep(2 * lendFor)
					synctest.Wait()
					if old.err == nil {
						t.Fatal("the client has not noticed the loss")
					}
					wait = send()
				case "before the write":
					broker.close()
					wait = send()
				default:
					wait = send()
					broker.expect(protocol.OpSend, nil)
					broker.close()
				}
				broker = b.accept()
				broker.stored(broker.expect(protocol.OpSend, nil), 8)
				wantOffset(t, wait, 8)
				nothingLeft(t, p)
			})
		})
	}
}

func TestCloseEndsABorrowersSend(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p, broker, _ := lent(t, b)
		wait := sending(p, t.Context(), &Message{Topic: "t"})
		broker.expect(protocol.OpSend, nil)
		c.Close()
		_, err := wait()
		wantErr(t, err, ErrClosed)
	})
}

// serveOverTCP accepts one connection, answers its HELLO, and passes every other request to handle. It returns the address.
func serveOverTCP(t *testing.T, handle func(broker *peer, r request)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { listener.Close(); running.Wait() })
	running.Go(func() {
		nc, err := listener.Accept()
		if err != nil {
			return
		}
		defer nc.Close()
		broker := &peer{t: t, conn: nc}
		for r, err := readRequest(nc); err == nil; r, err = readRequest(nc) {
			if r.Opcode == protocol.OpHello {
				broker.answer(r, protocol.OK, &protocol.HelloAnswer{Version: protocol.NewestVersion, Features: requiredFeatures, CreditBytes: 1 << 20})
			} else {
				handle(broker, r)
			}
		}
	})
	return listener.Addr().String()
}

// Over real TCP, a second sender keeps interrupting the first. Each must get the answers to its own messages.
func TestLoansChangeHandsOverTCP(t *testing.T) {
	log := newSendLog(t)
	addr := serveOverTCP(t, func(broker *peer, r request) { broker.answer(r, protocol.OK, log.store(r)) })
	c, err := Dial(t.Context(), addr, Options{})
	ok(t, err)
	defer c.Close()
	p := c.Producer(ProducerOptions{})
	send := func(key string) {
		r, err := p.Send(t.Context(), &Message{Topic: "t", Key: key})
		log.mu.Lock()
		defer log.mu.Unlock()
		if err != nil || log.stored[r.Offset] != key {
			t.Errorf("%s got offset %d and error %v", key, r.Offset, err)
		}
	}
	var others sync.WaitGroup
	for i := range 2000 {
		if send(fmt.Sprint("a", i)); i%10 == 9 {
			others.Go(func() { send(fmt.Sprint("b", i)) })
		}
	}
	others.Wait()
	if len(log.stored) != 2200 || log.repeated != 0 {
		t.Errorf("%d messages were stored, and %d repeated", len(log.stored), log.repeated)
	}
}

// A busy broker answers later than lendFor. Only a client with a session, which may get pushes, then ends the loan.
func TestLoanSurvivesASlowAnswerUnlessThereIsASession(t *testing.T) {
	for _, c := range []struct {
		session      bool
		answerAfter  time.Duration
		wantBorrowed uint32
	}{
		{false, lendForCall - 1, 2}, {false, lendForCall + 1, 1}, {true, lendFor - 1, 2}, {true, lendFor + 1, 1},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			cl, p, broker, borrowed := lent(t, b)
			if c.session {
				cl.link.connector.schedule.setSessions(time.Minute, 0)
			}
			wait := sending(p, t.Context(), &Message{Topic: "t"})
			request := broker.expect(protocol.OpSend, nil)
			time.Sleep(c.answerAfter)
			synctest.Wait()
			broker.stored(request, 7)
			wantOffset(t, wait, 7)
			if sendOne(t, p, broker, 8); borrowed() != c.wantBorrowed {
				t.Errorf("%+v: %d sends borrowed the connection", c, borrowed())
			}
		})
	}
}

// A borrower on TCP is not woken by what arrived before its write, and here no answer follows that would wake it.
func TestEndOfTheConnectionIsNoticedByABorrowerOverTCP(t *testing.T) {
	var halfClose atomic.Bool
	addr := serveOverTCP(t, func(broker *peer, r request) {
		last := halfClose.Load()
		broker.answer(r, protocol.OK, &protocol.SendAnswer{Results: []protocol.SendResult{{}}})
		if last {
			broker.conn.(*net.TCPConn).CloseWrite()
			io.Copy(io.Discard, broker.conn)
		}
	})
	c, err := Dial(t.Context(), addr, Options{StallTimeout: time.Hour})
	ok(t, err)
	defer c.Close()
	p, old := c.Producer(ProducerOptions{NotIdempotent: true, RetryFor: time.Millisecond}), c.link.conn
	for err == nil {
		halfClose.Store(old.loan.uses.Load() > 0)
		_, err = p.Send(t.Context(), &Message{Topic: "t"})
	}
	if <-old.dead; !errors.Is(old.err, io.EOF) {
		t.Errorf("the connection ended with %v, want EOF", old.err)
	}
}
