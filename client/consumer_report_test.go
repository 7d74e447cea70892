package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// logged collects log lines. If block is set, writing a line waits until it is closed.
type logged struct {
	block chan struct{}
	mu    sync.Mutex
	lines []map[string]string
}

func (l *logged) logger() *slog.Logger { return slog.New(logHandler{l, nil}) }

// of are the lines with the message given.
func (l *logged) of(message string) (lines []map[string]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.lines {
		if line[slog.MessageKey] == message {
			lines = append(lines, line)
		}
	}
	return lines
}

func (l *logged) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.lines)
}

type logHandler struct {
	*logged
	attrs []slog.Attr
}

func (h logHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h logHandler) WithGroup(string) slog.Handler            { panic("no groups") }
func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return logHandler{h.logged, append(h.attrs[:len(h.attrs):len(h.attrs)], attrs...)}
}

func (h logHandler) Handle(_ context.Context, r slog.Record) error {
	line := map[string]string{slog.MessageKey: r.Message, slog.LevelKey: r.Level.String()}
	for _, a := range h.attrs {
		line[a.Key] = a.Value.String()
	}
	r.Attrs(func(a slog.Attr) bool { line[a.Key] = a.Value.String(); return true })
	if h.block != nil {
		<-h.block
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lines = append(h.lines, line)
	return nil
}

func TestLoggerIsTheDefaultOne(t *testing.T) {
	if got := (Options{}).withDefaults().Logger; got != slog.Default() {
		t.Errorf("got %v", got)
	}
}

// Each failure of a handler is one line, with all that is needed to find the message.
func TestConsumerLogsFailures(t *testing.T) {
	for _, x := range []struct {
		h                  Handler
		what, level, cause string
	}{
		{func(context.Context, *Delivery) error { return errors.New("no luck") }, "a handler failed", "WARN", "no luck"},
		{func(context.Context, *Delivery) error { panic("oh") }, "panic in a handler", "ERROR", "panic: oh"},
		{func(context.Context, *Delivery) error { return (*brokenError)(nil) }, "panic in a handler", "ERROR", "panic: broken"},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			var l logged
			s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(x.h)
			for i := range 2 {
				s.giveRows(func(row *protocol.LeaseRow) { row.Attempt = uint32(i + 1) }, "m")
				if x.what == "panic in a handler" {
					s.failed()
				} else {
					s.given()
				}
			}
			synctest.Wait()
			lines := l.of(x.what)
			if l.count() != 2 || len(lines) != 2 {
				t.Fatalf("%s: got %v", x.what, l.lines)
			}
			told := s.told()
			for i, line := range lines {
				if line["level"] != x.level || line["topic"] != "t" || line["group"] != "g" || line["error"] != x.cause ||
					line["message"] != told[i].d.ID.String() || line["attempt"] != fmt.Sprint(i+1) {
					t.Errorf("got %v", line)
				}
			}
			if stack := lines[0]["stack"]; x.level == "ERROR" && !strings.Contains(stack, "_test.go") {
				t.Errorf("the stack does not lead to the panic: %q", stack)
			}
			ok(t, s.stop())
		})
	}
}

// What fails again and again takes few lines, which tell how often it did, also once it has stopped; and no handler
// waits for them.
func TestConsumerLogsRepeatedFailuresOnce(t *testing.T) {
	const n = 5000
	for _, x := range []struct {
		name        string
		text        func(i int) string
		again, most int
	}{
		{"one text", func(int) string { return "no luck" }, n - maxLinesPerKind, maxLinesPerKind + 1},
		{"a text each", func(i int) string { return fmt.Sprint("no luck with ", i) }, n - maxKinds, maxKinds + 1},
	} {
		t.Run(x.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				l := logged{block: make(chan struct{})}
				i := 0
				s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(func(context.Context, *Delivery) error {
					i++
					return errors.New(x.text(i))
				})
				for range n {
					s.give("m")
					s.given()
				}
				synctest.Wait()
				close(l.block)
				time.Sleep(reportEvery)
				synctest.Wait()
				if l.count() != x.most {
					t.Errorf("%d lines, want %d", l.count(), x.most)
				}
				last := l.lines[len(l.lines)-1]
				if last["times"] != fmt.Sprint(x.again) || last["error"] != x.text(n) {
					t.Errorf("the last line is %v", last)
				}
				s.give("m") // a new kind is logged at once
				s.given()
				synctest.Wait()
				if l.count() != x.most+1 {
					t.Errorf("%d lines after another failure", l.count())
				}
				ok(t, s.stop())
			})
		})
	}
}

// What was counted is written before Run returns.
func TestConsumerLogsTheRestAtTheEnd(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		s := stageFor(t, b, ConsumerOptions{Logger: l.logger()}).run(func(context.Context, *Delivery) error { return errors.New("no luck") })
		for range maxLinesPerKind + 3 {
			s.give("m")
			s.given()
		}
		ok(t, s.stop())
		if last := l.lines[len(l.lines)-1]; last["times"] != "3" {
			t.Errorf("the last line is %v", last)
		}
	})
}

// A refused ack is logged where no OnSettled hears of it.
func TestConsumerLogsWhatIsNotDone(t *testing.T) {
	for _, heard := range []bool{false, true} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			var l logged
			s := stageFor(t, b, ConsumerOptions{Logger: l.logger()})
			if !heard {
				s.k.opts.OnSettled = nil
			}
			s.run(func(context.Context, *Delivery) error { return nil })
			s.give("m")
			s.acked(protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonRegranted, Token: 9})
			ok(t, s.stop())
			var lines []map[string]string
			if lines = l.of("the broker did not record a handler's outcome"); heard != (len(lines) == 0) {
				t.Fatalf("OnSettled %t: got %v", heard, l.lines)
			}
			if !heard && (!strings.HasPrefix(lines[0]["error"], "acked: ") || !strings.Contains(lines[0]["error"], "REGRANTED")) {
				t.Errorf("got %v", lines[0])
			}
		})
	}
}

// OnSettled can tell a failed job from one that is done.
func TestOutcomeOfADelivery(t *testing.T) {
	failure := errors.New("no luck")
	for _, x := range []struct {
		err  error
		want Outcome
	}{
		{nil, OutcomeAcked}, {ErrDuplicate, OutcomeDuplicate}, {failure, OutcomeFailed}, {ErrPostpone(time.Second), OutcomePostponed},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			var got Outcome
			var why error
			s := stageFor(t, b, ConsumerOptions{OnSettled: func(d *Delivery, err error) {
				ok(t, err)
				got, why = d.Outcome()
			}})
			s.run(func(_ context.Context, d *Delivery) error {
				if got, err := d.Outcome(); got != OutcomeNone || err != nil {
					t.Errorf("before its end: %v, %v", got, err)
				}
				return x.err
			})
			s.give("m")
			if x.want == OutcomeAcked || x.want == OutcomeDuplicate {
				s.acked()
			} else {
				s.given()
			}
			ok(t, s.stop())
			if got != x.want || why != x.err {
				t.Errorf("got %v, %v; want %v, %v", got, why, x.want, x.err)
			}
		})
	}
}

// A message of SendAsync that is not stored is logged where no callback hears of it.
func TestSendAsyncLogsWhatNobodyHears(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var l logged
		c, p := b.client(Options{Logger: l.logger()})
		producer := c.Producer(ProducerOptions{})
		for _, done := range []func(SendResult, error){nil, func(_ SendResult, err error) { wantErr(t, err, ErrTopicNotFound) }} {
			ok(t, producer.SendAsync(t.Context(), &Message{Topic: "t", Body: []byte("x")}, done))
			p.refuse(p.expect(protocol.OpSend, nil), protocol.TopicNotFound, "no topic t")
			synctest.Wait()
			lines := l.of("a send without a callback failed")
			if len(lines) != 1 || lines[0]["topic"] != "t" || !strings.Contains(lines[0]["error"], "no topic t") {
				t.Errorf("got %v", l.lines)
			}
		}
	})
}

// If the log blocks, the client still reconnects, and Close returns.
func TestNothingWaitsForTheLog(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		l := logged{block: make(chan struct{})}
		defer close(l.block)
		c, p := b.client(Options{Logger: l.logger()})
		p.close()
		began := time.Now()
		b.accept()
		if took := time.Since(began); took > maxBackOff {
			t.Errorf("connected again after %v", took)
		}
		began = time.Now()
		ok(t, c.Close())
		if took := time.Since(began); took != logFlushTimeout {
			t.Errorf("Close took %v", took)
		}
	})
}

func TestRetryLogSkipsARepeatedErrorUntilASuccess(t *testing.T) {
	var l logged
	retries := retryLog{log: l.logger()}
	for _, text := range []string{"full", "full", "down"} {
		retries.add("cannot pop", errors.New(text))
	}
	retries.reset()
	retries.add("cannot pop", errors.New("down"))
	if lines := l.of("cannot pop"); len(lines) != 3 {
		t.Errorf("the log has %v, want full once and down twice", lines)
	}
}
