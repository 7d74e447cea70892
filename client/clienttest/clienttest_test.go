package clienttest_test

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

func TestHandlerSeesTheMessageAndTheReportHasItsWork(t *testing.T) {
	m := &client.Message{
		Tag: "charge", Key: "k", Body: []byte("order 7"), Priority: client.PriorityHigh,
		Properties: []client.Property{{Name: "user", Value: "ada"}},
	}
	got := clienttest.Run(t, func(ctx context.Context, d *client.Delivery) error {
		body, err := d.Body()
		user, _ := d.Property("user")
		d.Progress("half")
		return errors.Join(err, d.Emit([]byte("a")), d.Emit([]byte("b")), d.SaveCheckpoint(ctx, []byte("step 1")),
			d.SetResult([]byte(strings.Join([]string{d.Tag(), d.Key(), string(body), d.Priority().String(), user}, ","))))
	}, m)
	want := clienttest.Report{
		Outcome: client.OutcomeAcked, Result: []byte("charge,k,order 7,high,ada"), HasResult: true,
		Output: []byte("ab"), Checkpoint: []byte("step 1"), Progress: "half",
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestErrorAndCancellationDecideTheOutcome(t *testing.T) {
	busy := errors.New("busy")
	for _, c := range []struct {
		err, cause error
		outcome    client.Outcome
		delay      time.Duration
		reason     string
	}{
		{err: busy, outcome: client.OutcomeFailed, reason: "busy"},
		{err: client.RetryAfter(busy, time.Minute), outcome: client.OutcomeFailed, delay: time.Minute, reason: "busy"},
		{err: client.ErrPostpone(time.Hour), outcome: client.OutcomePostponed, delay: time.Hour},
		{err: client.ErrReject("no"), outcome: client.OutcomeRejected, reason: "no"},
		{err: busy, cause: client.ErrShutdown, outcome: client.OutcomeReturned},
		{err: busy, cause: client.ErrStalled, outcome: client.OutcomeFailed, reason: "busy"},
	} {
		job, err := clienttest.NewJob(&client.Message{})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancelCause(t.Context())
		if c.cause != nil {
			cancel(c.cause)
		}
		got := job.Run(ctx, func(_ context.Context, d *client.Delivery) error {
			if err := d.SetResult([]byte("unused")); err != nil {
				t.Error(err)
			}
			return c.err
		})
		cancel(nil)
		if want := (clienttest.Report{Outcome: c.outcome, Err: c.err, Delay: c.delay, Reason: c.reason}); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if counted := job.Failures == 1; counted != (c.outcome == client.OutcomeFailed) || job.Attempts != 1 {
			t.Errorf("%v: the job has %d attempts and %d failures", c.outcome, job.Attempts, job.Failures)
		}
	}
}

func TestNoMethodOfADeliveryFromATestPanics(t *testing.T) {
	for _, d := range []*client.Delivery{{}, clienttest.NewDelivery(t, &client.Message{Body: []byte("x")})} {
		for method, call := range reflect.ValueOf(d).Methods() {
			t.Run(method.Name, func(t *testing.T) {
				var args []reflect.Value
				for in := range call.Type().Ins() {
					switch in {
					case reflect.TypeFor[context.Context]():
						args = append(args, reflect.ValueOf(t.Context()))
					case reflect.TypeFor[[]byte](), reflect.TypeFor[string]():
						args = append(args, reflect.ValueOf("x").Convert(in))
					default:
						args = append(args, reflect.Zero(in))
					}
				}
				for _, result := range call.Call(args) {
					if err, ok := result.Interface().(error); ok {
						t.Error(err)
					}
				}
			})
		}
	}
}
