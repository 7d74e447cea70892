package client

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// errRefused is the error of connecting to an address without a listener.
var errRefused = &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}

// errSilent is how it fails in a network that is cut.
var errSilent = &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ETIMEDOUT)}

// outage is a run with one message in work whose broker goes away.
func outage(t *testing.T, b *fakeBroker, o ConsumerOptions, why error) (*held, *stage, *Delivery) {
	t.Helper()
	h := newHeld()
	s := stageFor(t, b, o).run(h.handle)
	s.give("m")
	d := within(h.begun)
	time.Sleep(time.Second)
	b.set(func() { b.refuse = why })
	s.p.close()
	return h, s, d
}

// stopsAfter fails unless the handler is cancelled after the time given, or up to late afterwards.
func (h *held) stopsAfter(t *testing.T, want, late time.Duration) {
	t.Helper()
	began := time.Now()
	wantErr(t, within(h.ended), ErrSessionLost)
	if took := time.Since(began); took < want || took > want+late {
		t.Errorf("cancelled after %v, want %v", took, want)
	}
}

// goesOn fails if the handler is cancelled within d.
func (h *held) goesOn(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case cause := <-h.ended:
		t.Fatalf("cancelled: %v", cause)
	case <-time.After(d):
	}
}

// While connections are refused, the broker is down and cannot redeliver the message. The handler continues for hours,
// and its job is acked when the broker is back.
func TestWorkGoesOnWhileTheBrokerIsDown(t *testing.T) {
	for _, rule := range []OutageRule{ContinueWhileDown, ContinueInOutage} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, s, d := outage(t, b, ConsumerOptions{NoRenewals: true, OnOutage: rule}, errRefused)
			h.goesOn(t, 3*time.Hour)
			// The lease had 29 s left when the broker went, and has them yet, but for the time between two attempts.
			if left := time.Until(d.Deadline()); left > 29*time.Second || left < 27*time.Second {
				t.Errorf("%v are left of the lease", left)
			}
			b.set(func() { b.refuse = nil; b.hello.Epoch++ })
			s.reconnected()
			h.goesOn(t, 10*time.Second)
			h.returns(nil)
			s.acked()
			ok(t, s.toldOnce())
			if got := s.stats(); got.Sessions != 1 || got.Cancelled != 0 {
				t.Errorf("got %+v", got)
			}
			ok(t, s.stop())
		})
	}
}

// Silence may be a partition, during which the broker redelivers the message. The handler is therefore cancelled before
// the session timeout has passed since the last proof that the session was safe.
func TestWorkStopsInSilence(t *testing.T) {
	t.Run("from the beginning", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, s, _ := outage(t, b, ConsumerOptions{}, errSilent)
			h.stopsAfter(t, 8*time.Second, 0) // 9 s after REGISTER
			// A refusal comes too late: the session may have ended before.
			b.set(func() { b.refuse = errRefused })
			time.Sleep(time.Minute)
			if s.k.Session().AliveUntil().After(time.Now()) {
				t.Error("the session is believed to live")
			}
		})
	})
	t.Run("after refusals", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, _, _ := outage(t, b, ConsumerOptions{}, errRefused)
			h.goesOn(t, time.Minute)
			b.set(func() { b.refuse = errSilent })
			h.stopsAfter(t, 8*time.Second, time.Second)
		})
	})
	t.Run("asked to stop", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, _, d := outage(t, b, ConsumerOptions{OnOutage: StopInOutage}, errRefused)
			before := d.Deadline()
			h.stopsAfter(t, 8*time.Second, 0)
			if !d.Deadline().Equal(before) {
				t.Error("the lease stood still")
			}
		})
	})
	t.Run("behind a proxy", func(t *testing.T) {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			b.stageOptions.BehindProxy = true
			h, _, _ := outage(t, b, ConsumerOptions{}, errRefused)
			h.stopsAfter(t, 8*time.Second, 0)
		})
	})
	t.Run("an attempt that was held up", func(t *testing.T) {
		// As when this process was stopped between the attempt and its end: the broker may be up again by then.
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h := newHeld()
			var dials int
			c, err := Dial(t.Context(), "broker:1", Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
				if dials++; dials == 1 {
					return b.dial(ctx, addr)
				}
				time.Sleep(time.Minute)
				return nil, errRefused
			}})
			ok(t, err)
			defer c.Close()
			s := &stage{t: t, b: b, c: c, p: b.accept(), by: map[protocol.Opcode]chan request{}}
			for _, op := range []protocol.Opcode{pops, acks, changes, sessions, leaves, protocol.OpHeartbeat} {
				s.by[op] = make(chan request, 100)
			}
			go s.sort(s.p)
			s.k = c.Consumer("g", "t", ConsumerOptions{NoRenewals: true, NoWill: true})
			s.run(h.handle)
			s.giveRows(func(r *protocol.LeaseRow) { r.RemainingMs = 3_600_000 }, "m")
			d := within(h.begun)
			time.Sleep(time.Second)
			before := d.Deadline()
			s.p.close()
			h.stopsAfter(t, 8*time.Second, 0)
			time.Sleep(10 * time.Minute)
			if moved := d.Deadline().Sub(before); moved != 0 {
				t.Errorf("the lease stood still for %v", moved)
			}
		})
	})
}

// A broker that says that it is stopping is down, too, whatever is heard afterwards.
func TestTimeoutCountsFromTheGoodbye(t *testing.T) {
	for _, x := range []struct {
		status protocol.Status
		want   time.Duration
	}{{protocol.Draining, 9 * time.Second}, {protocol.StoreFailed, 9 * time.Second}, {protocol.LimitExceeded, 7 * time.Second}} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h := newHeld()
			s := stageFor(t, b, ConsumerOptions{}).run(h.handle)
			s.give("m")
			within(h.begun)
			time.Sleep(2 * time.Second)
			b.set(func() { b.refuse = errSilent })
			s.p.push(protocol.OpGoodbye, x.status, &protocol.ErrorBody{})
			s.p.close()
			// From the watchdog's look before the last one: it looks every half second.
			h.stopsAfter(t, x.want-time.Second, time.Second)
		})
	}
}

// With ContinueInOutage, a handler continues during a partition, until the broker says that another worker has its
// message.
func TestWorkGoesOnInSilence(t *testing.T) {
	for _, lost := range []bool{false, true} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, s, _ := outage(t, b, ConsumerOptions{OnOutage: ContinueInOutage}, errSilent)
			h.goesOn(t, 3*time.Hour)
			b.set(func() { b.refuse = nil })
			s.reconnected()
			r, m := s.changed(1)
			if m[0].Cause != protocol.CauseRenew {
				t.Errorf("got %+v", m[0])
			}
			s.p.refuse(r, protocol.SessionNotFound, "")
			x := protocol.Reclaimed{Token: 100, Attempt: 3, RemainingMs: 60_000, RenewalsLeft: 3, BudgetMs: 1 << 30, Receipt: make([]byte, protocol.ReceiptBytes)}
			if lost {
				x = protocol.Reclaimed{Status: protocol.Stale, Reason: protocol.ReasonRegranted, Token: 99}
			}
			s.register(78, x)
			if lost {
				wantErr(t, within(h.ended), ErrSessionLost, ErrStale)
				return
			}
			h.goesOn(t, 10*time.Second)
			h.returns(nil)
			s.acked()
			ok(t, s.toldOnce())
			ok(t, s.stop())
		})
	}
}

// No call waits for ever for a broker that is away, unless its context says so.
func TestCallsEndWhileTheBrokerIsAway(t *testing.T) {
	away := func(f func(t *testing.T, b *fakeBroker, c *Client)) {
		t.Helper()
		bubble(t, func(t *testing.T, b *fakeBroker) {
			c, p := b.client(Options{})
			b.set(func() { b.refuse = errRefused })
			p.close()
			synctest.Wait()
			f(t, b, c)
		})
	}
	took := func(t *testing.T, began time.Time, want time.Duration) {
		t.Helper()
		if got := time.Since(began); got < want || got > want+minExpireInterval {
			t.Errorf("ended after %v, want %v", got, want)
		}
	}
	for _, x := range []struct {
		o    ProducerOptions
		want time.Duration
	}{{ProducerOptions{RetryFor: 3 * time.Second}, 3 * time.Second}, {ProducerOptions{}, 2 * time.Minute}, {ProducerOptions{NotIdempotent: true}, 2 * time.Minute}} {
		away(func(t *testing.T, b *fakeBroker, c *Client) {
			time.Sleep(time.Minute) // which does not count
			p, began := c.Producer(x.o), time.Now()
			ended := make(chan error, 1)
			ok(t, p.SendAsync(t.Context(), &Message{Topic: "t"}, func(_ SendResult, err error) { ended <- err }))
			err := within(ended)
			took(t, began, x.want)
			wantErr(t, err, ErrNotConnected, syscall.ECONNREFUSED)
			if errors.Is(err, ErrOutcomeUnknown) {
				t.Error("it was never sent")
			}
			began = time.Now()
			_, err = p.Send(context.Background(), &Message{Topic: "t"})
			took(t, began, x.want)
			wantErr(t, err, ErrNotConnected)
		})
	}
	away(func(t *testing.T, b *fakeBroker, c *Client) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		began := time.Now()
		_, err := c.Producer(ProducerOptions{}).Send(ctx, &Message{Topic: "t"})
		took(t, began, time.Hour)
		wantErr(t, err, context.DeadlineExceeded, ErrNotConnected)
	})
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		b.set(func() { b.refuse = errRefused })
		p.close()
		synctest.Wait()
		began := time.Now()
		wantErr(t, s.Close(context.Background()), ErrNotConnected)
		took(t, began, closeTimeout)
		wantErr(t, s.Err(), ErrClosed)
	})
}

// Dial tries once, or for as long as DialFor says.
func TestDialFor(t *testing.T) {
	for _, x := range []struct {
		name         string
		refuse       error
		o            time.Duration
		least, most  time.Duration
		comes, wants bool
	}{
		{"once", errRefused, 0, 0, 0, true, false},
		{"without success", errRefused, 5 * time.Second, 4 * time.Second, 5 * time.Second, false, false},
		{"in time", errRefused, 5 * time.Second, 3 * time.Second, 4 * time.Second, true, true},
		{"until the context ends", errRefused, -1, time.Minute, time.Minute, false, false},
		{"an error that a retry cannot fix", &net.AddrError{Err: "missing port in address", Addr: "x"}, -1, 0, 0, false, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				b.refuse = x.refuse
				if x.comes {
					time.AfterFunc(3*time.Second, func() { b.set(func() { b.refuse = nil }) })
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				began := time.Now()
				c, err := Dial(ctx, "broker:1", Options{Dialer: b.dial, DialFor: x.o})
				took := time.Since(began)
				if (err == nil) != x.wants || took < x.least || took > x.most {
					t.Errorf("%v after %v", err, took)
				}
				if err == nil {
					ok(t, c.Close())
				} else if !errors.Is(err, x.refuse) {
					t.Errorf("got %v", err)
				}
				time.Sleep(5 * time.Second)
			})
		})
	}
}

// What can never be an address ends Dial at once, however long it may try.
func TestDialOfNoAddress(t *testing.T) {
	for _, addr := range []string{"", "localhost", "127.0.0.1:no-such-port", "127.0.0.1:99999", "127.0.0.1:0", "127.0.0.1:", "[::1"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, err := Dial(ctx, addr, Options{DialFor: -1})
		cancel()
		var wrong *net.AddrError
		if !errors.As(err, &wrong) || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%q: %v", addr, err)
		}
	}
}

// A message that waits for a worker keeps its part of the lease while the broker is known to be down.
func TestPrefetchWhileTheBrokerIsDown(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{Prefetch: 1, NoRenewals: true}).run(h.handle)
		s.give("a", "b")
		within(h.begun)
		time.Sleep(time.Second)
		b.set(func() { b.refuse = errRefused })
		s.p.close()
		time.Sleep(10 * time.Minute)
		h.returns(nil)
		if d := within(h.begun); text(d) != "b" || time.Until(d.Deadline()) < 20*time.Second {
			t.Errorf("%s was handed out, with %v left", text(d), time.Until(d.Deadline()))
		}
		b.set(func() { b.refuse = nil })
		s.reconnected()
		h.returns(nil)
		for n := 0; n < 2; {
			n += len(s.acked())
		}
		if got := s.stats(); got.Acked != 2 || got.Returned != 0 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

const testCloseGrace = 700 * time.Millisecond

// A handler is cancelled when three quarters of the grace are over, unless the broker is known to be down, or has
// closed the connection itself.
func TestCloseGraceAndTheReasonOfTheLoss(t *testing.T) {
	for _, x := range []struct {
		name  string
		rule  OutageRule
		lose  func(s *stage)
		why   error         // of the attempts to connect that follow
		after time.Duration // until the handler is cancelled; 0: it goes on
	}{
		{"silence", ContinueWhileDown, nil, errSilent, testCloseGrace / 4 * 3},
		{"the broker is down", ContinueWhileDown, nil, errRefused, 0},
		{"refusals that prove nothing", StopInOutage, nil, errRefused, testCloseGrace / 4 * 3},
		{"work that goes on in silence", ContinueInOutage, nil, errSilent, 0},
		{"a connection that the broker did not want", ContinueWhileDown, func(s *stage) {
			s.p.push(protocol.OpGoodbye, protocol.SlowConsumer, &protocol.ErrorBody{})
		}, errSilent, 8 * time.Second},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h := newHeld()
				s := stageFor(t, b, ConsumerOptions{OnOutage: x.rule, NoRenewals: true, CloseGrace: testCloseGrace}).run(h.handle)
				s.giveRows(func(r *protocol.LeaseRow) { r.RemainingMs = 6 * 60 * 60 * 1000 }, "m")
				within(h.begun)
				time.Sleep(time.Second)
				b.set(func() { b.refuse = x.why })
				if x.lose != nil {
					x.lose(s)
				}
				s.p.close()
				if x.after == 0 {
					h.goesOn(t, time.Hour)
				} else {
					h.stopsAfter(t, x.after, 0)
				}
			})
		})
	}
}

// graceful registers a session with a close grace.
func (p *peer) graceful(c *Client) *Session {
	p.t.Helper()
	wait := going(func() *Session {
		s, err := c.Register(p.t.Context(), "g", RegisterOptions{CloseGrace: testCloseGrace})
		if err != nil {
			p.t.Error(err)
		}
		return s
	})
	p.answer(p.expect(protocol.OpRegister, nil), protocol.OK, registered(77))
	return wait()
}

// The first request on every connection is a heartbeat that names the grace, whatever else waits.
func TestHeartbeatsGoFirstOverANewConnection(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features
		c, p := b.client(Options{})
		s := p.graceful(c)
		for range 3 {
			var beat protocol.HeartbeatRequest
			r := p.expect(protocol.OpHeartbeat, &beat)
			if beat.CloseGraceMs != 700 || beat.Session != 77 {
				t.Errorf("got %+v", beat)
			}
			p.answer(r, protocol.OK, &protocol.HeartbeatAnswer{})
			go s.AckReceipts(t.Context(), []AckEntry{{Receipt: make([]byte, protocol.ReceiptBytes)}})
			p.expect(protocol.OpAck, nil) // it is repeated over each connection
			p.close()
			p = b.accept()
		}
	})
}

func TestSessionExpiresWithItsTimeoutOrItsCloseGrace(t *testing.T) {
	heard := time.Now()
	for _, c := range []struct{ grace, disconnectedAfter, want time.Duration }{
		{0, time.Second, 30 * time.Second},
		{700 * time.Millisecond, time.Second, 1700 * time.Millisecond},
		{4 * time.Second, 28 * time.Second, 30 * time.Second},
	} {
		s := &Session{aliveAt: heard, timeout: 30 * time.Second, grace: c.grace}
		s.connectionLost(heard.Add(c.disconnectedAfter))
		if got := s.ExpiresAt().Sub(heard); got != c.want {
			t.Errorf("%+v: the session expires after %v", c, got)
		}
	}
}

func TestWhatProvesThatTheBrokerIsDown(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	goodbye, failed := &StatusError{Status: StatusDraining}, &StatusError{Status: StatusStoreFailed}
	direct, proxy, cluster := route{}, route{behindProxy: true}, route{failsOver: true}
	continuing := []OutageRule{ContinueWhileDown, ContinueInOutage}
	for name, c := range map[string]struct {
		err  error
		via  route
		want []OutageRule
	}{
		"a refusal":                 {refused, direct, continuing},
		"a goodbye":                 {goodbye, direct, continuing},
		"a failed store":            {failed, direct, continuing},
		"silence":                   {os.ErrDeadlineExceeded, direct, nil},
		"a reset":                   {syscall.ECONNRESET, direct, nil},
		"a broker at its limit":     {&StatusError{Status: StatusTooManyConnections}, direct, nil},
		"a refusal behind a proxy":  {refused, proxy, nil},
		"a goodbye through a proxy": {goodbye, proxy, []OutageRule{ContinueInOutage}},
		"a refusal by a node":       {refused, cluster, nil},
		"a goodbye from a node":     {goodbye, cluster, nil},
	} {
		for _, rule := range []OutageRule{ContinueWhileDown, StopInOutage, ContinueInOutage} {
			if got := provesDown(signOf(c.err), c.via, rule); got != slices.Contains(c.want, rule) {
				t.Errorf("%s with rule %d: the proof is %t", name, rule, got)
			}
		}
	}
}
