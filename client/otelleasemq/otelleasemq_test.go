package otelleasemq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/leasemq/client"
)

// A message that is handled for 20 minutes: spans, links, attributes and metrics are those of the conventions.
func TestSendAndProcess(t *testing.T) {
	onStage(t, func(s *stage) {
		ctx, order := s.begin()
		m := &client.Message{Topic: "orders", Tag: "shop.charge", Properties: make([]client.Property, 1, 8)}
		m.Properties[0] = client.Property{Name: "shop", Value: "3"}
		kept := slices.Clone(m.Properties[:8])
		sent, err := s.producer().Send(ctx, m)
		s.check(err)
		order.End()
		if len(m.Properties) != 1 || !slices.Equal(m.Properties[:8], kept) {
			t.Errorf("the caller's message has changed: %v", m.Properties[:8])
		}
		var inside trace.SpanContext
		var tenant, traceparent, shop string
		w := s.work(s.client, client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
			inside = trace.SpanContextFromContext(ctx)
			tenant = baggage.FromContext(ctx).Member("tenant").Value()
			traceparent, _ = d.Property("traceparent")
			shop, _ = d.Property("shop")
			time.Sleep(20 * time.Minute)
			return nil
		})
		time.Sleep(21 * time.Minute)
		w.stop()

		sending, processing := s.span("send orders"), s.span("process orders")
		if sending.Parent().SpanID() != order.SpanContext().SpanID() || sending.SpanKind() != trace.SpanKindProducer || len(sending.Links()) != 0 {
			t.Errorf("send: parent %v, kind %v, links %v", sending.Parent(), sending.SpanKind(), sending.Links())
		}
		common := map[string]any{
			"messaging.system": "leasemq", "messaging.destination.name": "orders", "server.address": "broker", "server.port": int64(7650),
			"messaging.message.id": sent.ID.String(), "messaging.destination.partition.id": fmt.Sprint(sent.Queue),
			"messaging.leasemq.task": "shop.charge",
		}
		want := maps.Clone(common)
		want["messaging.operation.name"], want["messaging.operation.type"] = "send", "send"
		if got := attributesOf(sending.Attributes()); !reflect.DeepEqual(got, want) {
			t.Errorf("send has %v, want %v", got, want)
		}
		s.linksTo(processing, sending.SpanContext())
		if processing.Parent().IsValid() || processing.SpanKind() != trace.SpanKindConsumer || processing.Status().Code != codes.Unset ||
			processing.EndTime().Sub(processing.StartTime()) != 20*time.Minute {
			t.Errorf("process: parent %v, kind %v, status %v, from %v to %v", processing.Parent(), processing.SpanKind(), processing.Status(),
				processing.StartTime(), processing.EndTime())
		}
		want = maps.Clone(common)
		maps.Copy(want, map[string]any{
			"messaging.operation.name": "process", "messaging.operation.type": "process", "messaging.consumer.group.name": "billing",
			"messaging.leasemq.attempt": int64(1), "messaging.leasemq.failures": int64(0), "messaging.leasemq.outcome": "acked",
		})
		if got := attributesOf(processing.Attributes()); !reflect.DeepEqual(got, want) {
			t.Errorf("process has %v, want %v", got, want)
		}
		if !inside.Equal(processing.SpanContext()) || tenant != "7" || shop != "3" || !strings.Contains(traceparent, sending.SpanContext().SpanID().String()) {
			t.Errorf("the handler saw span %v, tenant %q, shop %q, traceparent %q", inside, tenant, shop, traceparent)
		}

		metrics := s.metrics()
		for name, unit := range map[string]string{
			"messaging.client.operation.duration": "s", "messaging.process.duration": "s",
			"messaging.client.sent.messages": "{message}", "messaging.client.consumed.messages": "{message}",
		} {
			if metrics[name].Unit != unit {
				t.Errorf("%s is in %q", name, metrics[name].Unit)
			}
		}
		for _, name := range []string{"messaging.client.sent.messages", "messaging.client.consumed.messages"} {
			if got := counts(metrics[name]); !maps.Equal(got, map[string]int64{"": 1}) {
				t.Errorf("%s: %v", name, got)
			}
		}
		took := times(metrics["messaging.process.duration"])[""]
		at := slices.Index(took.Bounds, 1800)
		if took.Sum != 1200 || at < 0 || took.BucketCounts[at] != 1 || took.Bounds[len(took.Bounds)-1] != 6*3600 {
			t.Errorf("process.duration: %+v", took)
		}
		want = map[string]any{
			"messaging.system": "leasemq", "messaging.destination.name": "orders", "server.address": "broker", "server.port": int64(7650),
			"messaging.operation.name": "process", "messaging.operation.type": "process", "messaging.consumer.group.name": "billing",
		}
		if got := attributesOf(took.Attributes.ToSlice()); !reflect.DeepEqual(got, want) {
			t.Errorf("process.duration has %v, want %v", got, want)
		}
	})
}

// However a message comes to a handler again, each attempt has a span that links to the one that sent it.
func TestContextStaysWithTheMessage(t *testing.T) {
	once := errors.New("not yet")
	failOnce := func(_ context.Context, d *client.Delivery) error {
		if d.Failures == 0 {
			return once
		}
		return nil
	}
	tests := map[string]struct {
		message  client.Message
		attempts []int64
		run      func(s *stage)
	}{
		"retried after a failure": {attempts: []int64{1, 2}, run: func(s *stage) {
			w := s.work(s.client, client.ConsumerOptions{}, failOnce)
			time.Sleep(time.Minute)
			w.stop()
		}},
		"a dead letter that is retried": {attempts: []int64{1, 1}, run: func(s *stage) {
			var mended atomic.Bool
			w := s.work(s.client, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error {
				if !mended.Load() {
					return client.ErrReject("no such account")
				}
				return nil
			})
			time.Sleep(time.Minute)
			mended.Store(true)
			r, err := s.client.RetryDead(s.Context(), "billing", client.DeadQuery{Topic: "orders"}, client.DeadOptions{})
			if err != nil || r.Done != 1 {
				s.Errorf("retry: %+v, %v", r, err)
			}
			time.Sleep(time.Minute)
			w.stop()
		}},
		"delayed, over a restart of the broker": {message: client.Message{Delay: 10 * time.Minute}, attempts: []int64{1}, run: func(s *stage) {
			s.stopBroker()
			s.startBroker()
			w := s.work(s.client, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error { return nil })
			time.Sleep(9 * time.Minute)
			if n := len(s.spans("process orders")); n != 0 {
				s.Errorf("%d spans before its time", n)
			}
			time.Sleep(2 * time.Minute)
			w.stop()
		}},
		"of a worker that was cut off": {attempts: []int64{1, 2}, run: func(s *stage) {
			cut := s.dial()
			defer cut.Close()
			var why error
			w := s.work(cut, client.ConsumerOptions{}, func(ctx context.Context, _ *client.Delivery) error {
				<-ctx.Done()
				why = context.Cause(ctx)
				return ctx.Err()
			})
			time.Sleep(time.Second)
			cut.Close()
			<-w.ended
			other := s.work(s.client, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error { return nil })
			time.Sleep(time.Minute)
			other.stop()
			if !errors.Is(why, client.ErrSessionLost) {
				s.Errorf("the handler was cancelled by %v", why)
			}
			if got := attributesOf(s.spans("process orders")[0].Attributes()); got["error.type"] != "session_lost" || got["messaging.leasemq.outcome"] != "returned" {
				s.Errorf("its span has %v", got)
			}
		}},
	}
	for name, x := range tests {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(s *stage) {
				x.message.Topic = "orders"
				_, err := s.producer().Send(s.Context(), &x.message)
				s.check(err)
				x.run(s)
				sender := s.span("send orders").SpanContext()
				var attempts []int64
				for _, p := range s.spans("process orders") {
					s.linksTo(p, sender)
					n, _ := attributesOf(p.Attributes())["messaging.leasemq.attempt"].(int64)
					attempts = append(attempts, n)
				}
				if !slices.Equal(attempts, x.attempts) {
					t.Errorf("attempts %v, want %v", attempts, x.attempts)
				}
			})
		})
	}
}

// What a handler returns stands in its span and in the metrics.
func TestOutcomes(t *testing.T) {
	tests := map[string]struct {
		handle             client.Handler
		outcome, errorType string
		text               string
	}{
		"duplicate": {func(context.Context, *client.Delivery) error { return client.ErrDuplicate }, "duplicate", "", ""},
		"postponed": {func(context.Context, *client.Delivery) error { return client.ErrPostpone(time.Hour) }, "postponed", "", ""},
		"rejected": {func(context.Context, *client.Delivery) error { return client.ErrReject("no such account") },
			"rejected", "github.com/leasemq/leasemq/client.ErrReject", "no such account"},
		"failed": {func(context.Context, *client.Delivery) error {
			return fmt.Errorf("charge: %w", context.DeadlineExceeded)
		},
			"failed", "timeout", "charge: context deadline exceeded"},
		"panic": {func(context.Context, *client.Delivery) error { panic("oops") }, "failed", "panic", "panic: oops"},
		"last retry": {func(_ context.Context, d *client.Delivery) error {
			d.LimitRetries(0)
			return context.DeadlineExceeded
		},
			"rejected", "timeout", "context deadline exceeded"},
		"panic in the last retry": {func(_ context.Context, d *client.Delivery) error {
			d.LimitRetries(0)
			panic("oops")
		},
			"rejected", "panic", "panic: oops"},
	}
	for name, x := range tests {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(s *stage) {
				_, err := s.producer().Send(s.Context(), &client.Message{Topic: "orders"})
				s.check(err)
				calls := 0
				w := s.work(s.client, client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
					if calls++; calls > 1 {
						return nil
					}
					return x.handle(ctx, d)
				})
				time.Sleep(500 * time.Millisecond)
				w.stop()
				p := s.span("process orders")
				got := attributesOf(p.Attributes())
				outcome, _ := got["messaging.leasemq.outcome"].(string)
				errorType, _ := got["error.type"].(string)
				if outcome != x.outcome || errorType != x.errorType || p.Status().Description != x.text || (p.Status().Code == codes.Error) != (x.text != "") {
					t.Errorf("outcome %q, error %q, status %+v", outcome, errorType, p.Status())
				}
				if n := len(p.Events()); (n == 1) != (x.text != "") {
					t.Errorf("events %+v", p.Events())
				}
				if name == "panic" {
					e := attributesOf(p.Events()[0].Attributes)
					if stack, _ := e["exception.stacktrace"].(string); e["exception.message"] != "oops" || !strings.Contains(stack, "TestOutcomes.func") {
						t.Errorf("the panic is told as %v", e)
					}
				}
				if took := times(s.metrics()["messaging.process.duration"]); len(took) != 1 || took[x.errorType].Count != 1 {
					t.Errorf("process.duration: %v", took)
				}
			})
		})
	}
}

// A batch is one span on each side; a message that has a context keeps it, and the spans link to that.
func TestBatches(t *testing.T) {
	onStage(t, func(s *stage) {
		const relayed = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
		_, err := s.producer().SendBatch(s.Context(), "orders", []*client.Message{
			{Key: "a"}, {Key: "a", Properties: []client.Property{{Name: "traceparent", Value: relayed}}}, {Key: "a"},
		})
		s.check(err)
		handled := 0
		h := WrapBatchHandler(func(_ context.Context, batch []*client.Delivery) error {
			handled += len(batch)
			return &client.BatchError{Errs: []error{nil, client.ErrDuplicate, errors.New("no")}}
		}, s.options...)
		w := s.run(func(ctx context.Context) error {
			return s.consumer(s.client, client.ConsumerOptions{}).RunBatch(ctx, h)
		})
		time.Sleep(500 * time.Millisecond)
		w.stop()
		sending, processing := s.span("send orders"), s.span("process orders")
		if l := sending.Links(); len(l) != 1 || l[0].SpanContext.SpanID().String() != "b7ad6b7169203331" || sending.SpanKind() != trace.SpanKindProducer {
			t.Errorf("send: kind %v, links %v", sending.SpanKind(), l)
		}
		own := sending.SpanContext().SpanID().String()
		var got []string
		ids := make(map[any]bool)
		for _, l := range processing.Links() {
			got = append(got, l.SpanContext.SpanID().String())
			ids[attributesOf(l.Attributes)["messaging.message.id"]] = true
		}
		if !slices.Equal(got, []string{own, "b7ad6b7169203331", own}) || len(ids) != 3 {
			t.Errorf("process links to %v, messages %v", got, ids)
		}
		for _, x := range []map[string]any{attributesOf(sending.Attributes()), attributesOf(processing.Attributes())} {
			if x["messaging.batch.message_count"] != int64(3) || x["messaging.message.id"] != nil {
				t.Errorf("attributes %v", x)
			}
		}
		if processing.Status().Description != "1 of 3 messages: no" {
			t.Errorf("status %+v", processing.Status())
		}
		m := s.metrics()
		if a, b := counts(m["messaging.client.sent.messages"]), counts(m["messaging.client.consumed.messages"]); a[""] != 3 || b[""] != int64(handled) || handled != 3 {
			t.Errorf("sent %v, consumed %v, handled %d", a, b, handled)
		}
	})
}

// A relay passes a context on: its own span only links to it, and is the parent of nothing.
func TestRelayedContext(t *testing.T) {
	onStage(t, func(s *stage) {
		ctx, order := s.begin()
		var kept Properties // in the outbox
		s.telemetry().propagator.Inject(ctx, &kept)
		order.End()
		_, err := s.producer().Send(s.Context(), &client.Message{Topic: "orders", Properties: kept})
		s.check(err)
		w := s.work(s.client, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error { return nil }, WithSenderAsParent())
		time.Sleep(time.Second)
		w.stop()
		relay, processing := s.span("send orders"), s.span("process orders")
		s.linksTo(relay, order.SpanContext())
		s.linksTo(processing, order.SpanContext())
		if relay.SpanKind() != trace.SpanKindClient || processing.Parent().SpanID() != order.SpanContext().SpanID() ||
			processing.SpanContext().TraceID() != order.SpanContext().TraceID() {
			t.Errorf("relay %v, parent %v", relay.SpanKind(), processing.Parent())
		}
	})
}

// What is no trace context harms nobody: the handler runs, and its span has no link.
func TestHostileProperties(t *testing.T) {
	const valid = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	tests := map[string]struct {
		properties []client.Property
		links      int
	}{
		"not a context":     {[]client.Property{{Name: "traceparent", Value: "<script>"}}, 0},
		"zeros":             {[]client.Property{{Name: "traceparent", Value: "00-00000000000000000000000000000000-0000000000000000-00"}}, 0},
		"too long":          {[]client.Property{{Name: "traceparent", Value: valid + strings.Repeat("-00", 5000)}}, 0},
		"only a tracestate": {[]client.Property{{Name: "tracestate", Value: "a=b"}}, 0},
		// By the W3C a tracestate that cannot be read is dropped, and the traceparent counts.
		"a huge tracestate": {[]client.Property{{Name: "traceparent", Value: valid}, {Name: "tracestate", Value: strings.Repeat("a=b,", 4000)}}, 1},
		"a huge baggage":    {[]client.Property{{Name: "traceparent", Value: valid}, {Name: "baggage", Value: strings.Repeat("a=b,", 4000)}}, 1},
	}
	for name, x := range tests {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(s *stage) {
				_, err := s.producer().Send(s.Context(), &client.Message{Topic: "orders", Properties: x.properties})
				s.check(err)
				var seen []client.Property
				w := s.work(s.client, client.ConsumerOptions{}, func(_ context.Context, d *client.Delivery) error {
					seen = d.Properties()
					return nil
				})
				time.Sleep(time.Second)
				w.stop()
				p := s.span("process orders")
				if len(p.Links()) != x.links || attributesOf(p.Attributes())["messaging.leasemq.outcome"] != "acked" {
					t.Errorf("links %v, attributes %v", p.Links(), p.Attributes())
				}
				for _, l := range p.Links() {
					if l.SpanContext.TraceState().Len() != 0 {
						t.Errorf("a tracestate of %d members", l.SpanContext.TraceState().Len())
					}
				}
				if !slices.Equal(seen[:len(x.properties)], x.properties) {
					t.Errorf("the handler got %.200v", seen)
				}
			})
		})
	}
	// A broker takes no properties of that length. Others may hand over such a message.
	sender := (&stage{}).telemetry().senderOf([]client.Property{{Name: "traceparent", Value: valid}, {Name: "tracestate", Value: strings.Repeat("a", 64<<10)}})
	if !sender.IsValid() || sender.TraceState().Len() != 0 {
		t.Errorf("with a tracestate of 64 KiB: %v", sender)
	}
}

// A message that has no room for a context is sent without it.
func TestNoRoomForTheContext(t *testing.T) {
	onStage(t, func(s *stage) {
		full := make([]client.Property, 64)
		for i := range full {
			full[i] = client.Property{Name: fmt.Sprint("p", i), Value: "v"}
		}
		long := []client.Property{{Name: "long", Value: strings.Repeat("v", 16<<10-20)}}
		_, err := s.producer().SendBatch(s.Context(), "orders", []*client.Message{{Properties: full}, {Properties: long}, {}})
		s.check(err)
		w := s.work(s.client, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error { return nil })
		time.Sleep(time.Second)
		w.stop()
		links := 0
		for _, p := range s.spans("process orders") {
			links += len(p.Links())
		}
		if n := len(s.spans("process orders")); n != 3 || links != 1 {
			t.Errorf("%d messages, %d links", n, links)
		}
	})
}

func TestASendGroupIsTraced(t *testing.T) {
	onStage(t, func(s *stage) {
		sends := WrapProducer(s.client.Producer(client.ProducerOptions{}), s.options...).NewSendGroup()
		s.check(sends.SendAsync(s.Context(), &client.Message{Topic: "missing"}, nil))
		if err := sends.Wait(s.Context()); !errors.Is(err, client.ErrTopicNotFound) || len(s.spans("send missing")) != 1 {
			t.Errorf("%d spans, and Wait returns %v", len(s.spans("send missing")), err)
		}
	})
}

func TestCloseReportsTheFailureOfAGroupThatNobodyHasWaitedFor(t *testing.T) {
	onStage(t, func(s *stage) {
		sends := WrapProducer(s.client.Producer(client.ProducerOptions{}), s.options...).NewSendGroup()
		s.check(sends.SendAsync(s.Context(), &client.Message{Topic: "missing"}, nil))
		time.Sleep(time.Second)
		if err := s.client.Close(); !errors.Is(err, client.ErrTopicNotFound) {
			t.Errorf("Close returns %v", err)
		}
	})
}

// A send that fails is told by its span and by the metrics; one of SendAsync without a callback by the log, too.
func TestRefusedSends(t *testing.T) {
	onStage(t, func(s *stage) {
		s.check(s.client.CreateTopicWith(s.Context(), "orders", client.TopicOptions{Queues: 1}))
		p := WrapProducer(s.client.Producer(client.ProducerOptions{}), s.options...)
		told := make(chan error, 2)
		s.check(p.SendAsync(s.Context(), &client.Message{Topic: "orders"}, func(r client.SendResult, err error) { told <- err }))
		s.check(<-told)
		if _, err := p.Send(s.Context(), &client.Message{Topic: "missing"}); !errors.Is(err, client.ErrTopicNotFound) {
			t.Errorf("Send: %v", err)
		}
		if err := p.SendAsync(s.Context(), &client.Message{Topic: "missing", Tag: strings.Repeat("t", 300)}, nil); !errors.Is(err, client.ErrTooLarge) {
			t.Errorf("SendAsync: %v", err)
		}
		results, err := p.SendBatch(s.Context(), "orders", []*client.Message{{}, {Tag: strings.Repeat("t", 300)}, {}})
		if !errors.Is(err, client.ErrTooLarge) || results[0].Err != nil || results[2].Err != nil {
			t.Errorf("SendBatch: %+v, %v", results, err)
		}
		synctest.Wait()
		m := s.metrics()
		if got := counts(m["messaging.client.sent.messages"]); !maps.Equal(got, map[string]int64{"": 3, "TOPIC_NOT_FOUND": 1, "TOO_LARGE": 2}) {
			t.Errorf("sent %v", got)
		}
		if got := times(m["messaging.client.operation.duration"]); got[""].Count != 1 || got["TOPIC_NOT_FOUND"].Count != 1 || got["TOO_LARGE"].Count != 2 {
			t.Errorf("took %v", got)
		}
		for _, x := range s.spans("send missing") {
			if x.Status().Code != codes.Error || len(x.Events()) != 1 {
				t.Errorf("%v: status %v, events %v", x.Attributes(), x.Status(), x.Events())
			}
		}
		if n := len(s.spans("send missing")); n != 2 {
			t.Errorf("%d spans", n)
		}
	})
}
