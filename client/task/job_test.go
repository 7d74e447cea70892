package task_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/outbox"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// withBothSenders runs f with a broker and with a tasktest.Queue.
func withBothSenders(t *testing.T, mux *task.Mux, f func(*testing.T, task.Sender)) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(mux)
		f(t, b.producer)
	})
	q := tasktest.New(t, mux)
	q.AllowFailures = true
	f(t, q)
}

func TestJobOfAnotherTaskIsNotFound(t *testing.T) {
	other := task.NewWithResult[pair, int]("other")
	withBothSenders(t, addingMux(), func(t *testing.T, s task.Sender) {
		for _, delay := range []time.Duration{0, time.Minute} {
			id := send(t, s, add, pair{1, 2}, task.Delay(delay)).ID
			for range 2 { // before and after the job has run
				if got, err := other.Job(s, id).Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
					t.Errorf("got %d, %v", got, err)
				}
				wantResult(t, add.Job(s, id), 3)
			}
		}
	})
}

func TestRefOfAnotherTaskDoesNotCancelTheJob(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		job := send(t, b.producer, add, pair{1, 2}, task.Delay(time.Minute))
		_, err := b.client.CancelJob(t.Context(), task.New[pair]("other").Job(b.producer, job.ID).Ref())
		if !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("got %v", err)
		}
		b.startWorker(addingMux())
		wantResult(t, job, 3)
	})
}

func TestKeyNamesAJobBeforeItIsSent(t *testing.T) {
	withBothSenders(t, addingMux(), func(t *testing.T, s task.Sender) {
		job := add.JobByKey(s, "row-7")
		if _, err := job.Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("before the send: %v", err)
		}
		send(t, s, add, pair{1, 2}, task.UniqueKey("row-7"))
		wantResult(t, job, 3)
	})
}

func TestKeyDoesNotReachATaskWithALongerName(t *testing.T) {
	var mux task.Mux
	private := task.NewWithResult[task.None, int]("report:private")
	task.HandleWithResult(&mux, private, func(context.Context, task.None) (int, error) { return 3, nil })
	withBothSenders(t, &mux, func(t *testing.T, s task.Sender) {
		send(t, s, private, task.None{}, task.UniqueKey("7"))
		wantResult(t, private.JobByKey(s, "7"), 3)
		got, err := task.NewWithResult[task.None, int]("report").JobByKey(s, "private:7").Wait(t.Context())
		if !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("got %d, %v", got, err)
		}
	})
}

func TestResultIsFoundAndCheckedWithoutItsMessage(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())
		sent := send(t, b.producer, add, pair{1, 2}, task.UniqueKey("token"))
		wantResult(t, sent, 3)
		check(t, b.client.UpdateTopicWith(t.Context(), sent.Ref().Topic, client.TopicOptions{MaxAge: time.Second}))
		time.Sleep(time.Minute)
		if _, err := b.client.FindJob(t.Context(), sent.Ref()); !errors.Is(err, client.ErrMessageNotFound) {
			t.Fatalf("the message is not deleted: %v", err)
		}

		wantResult(t, sent, 3)
		wantResult(t, add.JobByKey(b.producer, "token"), 3)
		own, other := add.Job(b.producer, sent.ID), task.NewWithResult[pair, int]("other").Job(b.producer, sent.ID)
		wantResult(t, own, 3)
		if got, err := other.Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("another task gets %d, %v", got, err)
		}
		poll := func(ctx context.Context, job client.JobRef) (client.JobView, error) {
			return clienthook.Of(b.client).PollJob(ctx, job, 0)
		}
		for _, inspect := range []func(context.Context, client.JobRef) (client.JobView, error){b.client.InspectJob, poll} {
			if v, err := inspect(t.Context(), own.Ref()); err != nil || string(v.Result) != "3" {
				t.Errorf("got %+v, %v", v, err)
			}
			if v, err := inspect(t.Context(), other.Ref()); !errors.Is(err, client.ErrMessageNotFound) {
				t.Errorf("another task gets %+v, %v", v, err)
			}
		}
	})
}

func TestResultWithoutAnOriginIsWithheldOnceItsMessageIsDeleted(t *testing.T) {
	const tooLongForAnOrigin = 240
	long := task.NewWithResult[task.None, int](strings.Repeat("x", tooLongForAnOrigin))
	var mux task.Mux
	task.HandleWithResult(&mux, long, func(context.Context, task.None) (int, error) { return 3, nil })
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(&mux)
		sent := send(t, b.producer, long, task.None{})
		wantResult(t, sent, 3)
		check(t, b.client.UpdateTopicWith(t.Context(), sent.Ref().Topic, client.TopicOptions{MaxAge: time.Second}))
		time.Sleep(time.Minute)

		wantResult(t, sent, 3)
		job := long.Job(b.producer, sent.ID)
		if got, err := job.Wait(t.Context()); !errors.Is(err, client.ErrResultLost) {
			t.Errorf("Wait: got %d, %v", got, err)
		}
		v, err := b.client.InspectJob(t.Context(), job.Ref())
		if err != nil || v.State != "done" || v.HasResult || !strings.Contains(v.ResultLost, "another task") {
			t.Errorf("got %+v, %v", v, err)
		}
		_, err = task.New[task.None](long.Name()).Job(b.producer, sent.ID).Wait(t.Context())
		check(t, err)
	})
}

func TestRightToCancelSufficesForTheRefOfAJob(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		ref := add.Job(b.producer, send(t, b.producer, add, pair{1, 2}, task.Delay(time.Hour)).ID).Ref()
		const password = "a password for a test"
		cancel, err := admin.ParseRight("cancel topic:" + ref.Topic)
		check(t, err)
		check(t, admin.AddUser(t.Context(), b.client, "root", password, nil))
		check(t, admin.AddUser(t.Context(), b.dialAs("root", password), "shop", password, nil, cancel))
		_, err = b.dialAs("shop", password).CancelJob(t.Context(), ref)
		check(t, err)
	})
}

func TestWaiterGetsTheTracebackOfADeadJob(t *testing.T) {
	var mux task.Mux
	crash := task.New[task.None]("crash", task.Retries(1))
	task.Handle(&mux, crash, func(context.Context, task.None) error { panic("no tea") })
	withBothSenders(t, &mux, func(t *testing.T, s task.Sender) {
		_, err := send(t, s, crash, task.None{}).Wait(t.Context())
		if dead, ok := errors.AsType[*task.JobError](err); !ok || !strings.Contains(dead.Traceback, "job_test.go") {
			t.Errorf("got %#v", dead)
		}
	})
}

const token = "7c9e6679-7425-40de-944b-e07fc1f90ae7"

// connectRelay makes the broker see the relay of an outbox.
func (b *testBroker) connectRelay() {
	c, err := client.Dial(b.t.Context(), "broker", client.Options{Dialer: b.server.Dial, ClientInfo: "leasemq outbox relay by shop"})
	check(b.t, err)
	b.t.Cleanup(func() { c.Close() })
}

// relayAfter sends a job of the task add with a unique key later, as the relay of an outbox does.
func (b *testBroker) relayAfter(d time.Duration, uniqueKey string) {
	m, err := add.Message(pair{1, 2})
	check(b.t, err)
	m.UniqueKey = uniqueKey
	b.connectRelay()
	time.AfterFunc(d, func() { b.producer.Send(b.t.Context(), m) })
}

func TestTheKeyFromAnOutboxFindsItsJobFromTheCommitOn(t *testing.T) {
	own, longest := add.Name()+":own", (add.Name() + ":" + strings.Repeat("k", 255))[:255]
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())
		for given, sent := range map[string]string{token: token, own: own, longest: longest, "bare": add.Name() + ":bare"} {
			b.relayAfter(20*time.Second, sent)
			wantResult(t, add.JobByKey(b.producer, given), 3)
		}
		if _, err := task.New[pair]("other").JobByKey(b.producer, token).Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("another task gets %v", err)
		}
		send(t, b.producer, add, pair{2, 2}, task.UniqueKey(token))
		wantResult(t, add.JobByKey(b.producer, token), 4)
	})
}

func TestAJobInAnOutboxCanBeSignalledAndCancelled(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())()
		b.relayAfter(time.Second, token)
		check(t, add.JobByKey(b.producer, token).Signal(t.Context(), "approved", true))
		b.relayAfter(time.Second, add.Name()+":own")
		if jobs, err := b.client.CancelJob(t.Context(), add.JobByKey(b.producer, add.Name()+":own").Ref()); err != nil || !jobs[0].Cancelled {
			t.Errorf("%+v, %v", jobs, err)
		}
	})
}

// timeToMiss returns how many whole seconds a call takes to report that its job is missing.
func timeToMiss[T any](t *testing.T, call func(context.Context) (T, error)) time.Duration {
	t.Helper()
	began := time.Now()
	if _, err := call(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
		t.Errorf("got %v", err)
	}
	return time.Since(began).Round(time.Second)
}

func TestWithoutAnOutboxAMissingKeyIsReportedAtOnce(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		for _, topic := range []string{"a missing topic", "an existing topic"} {
			for _, key := range []string{"bare", token, add.Name() + ":own"} {
				job := add.JobByKey(b.producer, key)
				if took := timeToMiss(t, job.Wait); took != 0 {
					t.Errorf("a wait for %s in %s takes %v", key, topic, took)
				}
			}
			b.startWorker(addingMux())()
		}
		job := add.JobByKey(b.producer, token)
		signal := timeToMiss(t, func(ctx context.Context) (any, error) { return nil, job.Signal(ctx, "approved", true) })
		cancel := timeToMiss(t, func(ctx context.Context) (any, error) { return b.client.CancelJob(ctx, job.Ref()) })
		if signal != 0 || cancel != 0 {
			t.Errorf("a signal takes %v, and a cancellation %v", signal, cancel)
		}
	})
}

func TestAUserOfTheOutboxLooksForItsJobWithoutARelay(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		ref := client.JobRef{Topic: "tasks", OutboxKey: token}
		if took := timeToMiss(t, func(ctx context.Context) (any, error) { return b.client.Wait(ctx, ref) }); took != 30*time.Second {
			t.Errorf("a wait for an OutboxKey takes %v", took)
		}
		defer clienthook.UsesOutbox.Store(false)
		_, err := outbox.NewRow(&client.Message{Topic: "tasks"})
		check(t, err)
		if took := timeToMiss(t, add.JobByKey(b.producer, "bare").Wait); took != 30*time.Second {
			t.Errorf("a wait in a process that has made a row takes %v", took)
		}
	})
}

func TestAJobThatWasRolledBackIsNotFound(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.connectRelay()
		for timeout, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Hour: 30 * time.Second} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			began := time.Now()
			_, err := add.JobByKey(b.producer, token).Wait(ctx)
			if took := time.Since(began).Round(time.Second); !errors.Is(err, client.ErrMessageNotFound) || took != want {
				t.Errorf("with a time-out of %v, the wait ends after %v with %v", timeout, took, err)
			}
		}
	})
}

func TestABrokerThatFallsSilentDoesNotLookLikeARollback(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		b.connectRelay()
		time.AfterFunc(time.Second, func() { b.server.Drop(brokertest.ToClients, protocol.OpSignal, 100) })
		if err := add.JobByKey(b.producer, token).Signal(ctx, "approved", true); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	})
}

func TestASecondSignalFailsOnlyIfItsValueDiffers(t *testing.T) {
	signalTwice := func(t *testing.T, s task.Sender) {
		job := send(t, s, add, pair{1, 2})
		for range 2 {
			check(t, job.Signal(t.Context(), "approved", true))
		}
		_, err := s.SignalWithKey(t.Context(), job.Ref(), "order", "", []byte(`{"b": 2.0, "a": "\u00e9"}`))
		check(t, err)
		check(t, job.Signal(t.Context(), "order", map[string]any{"a": "é", "b": 2}))
		if err := job.Signal(t.Context(), "approved", false); !errors.Is(err, client.ErrSignalDiffers) {
			t.Errorf("another value gives %v", err)
		}
		if duplicate, err := s.SignalWithKey(t.Context(), job.Ref(), "approved", "", []byte("false")); !duplicate || !errors.Is(err, client.ErrSignalDiffers) {
			t.Errorf("the call that reports duplicates gives %t, %v", duplicate, err)
		}
	}
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())()
		signalTwice(t, b.producer)
	})
	signalTwice(t, tasktest.New(t, addingMux()))
}

func TestASignalWithoutAGroupDoesNotGoToAnAuditGroup(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		job := send(t, b.producer, add, pair{1, 2})
		check(t, b.client.CreateGroupWith(t.Context(), "audit", client.GroupOptions{}))
		_, err := b.client.Subscribe(t.Context(), "audit", "tasks", client.SubscribeOptions{})
		check(t, err)
		signal := func(name, group string) error {
			_, err := b.client.Signal(t.Context(), client.JobRef{ID: job.ID, Group: group}, name, []byte("true"))
			return err
		}
		if err := signal("approved", ""); !errors.Is(err, client.ErrSignalTooEarly) {
			t.Errorf("before the first worker, a signal gives %v", err)
		}
		check(t, signal("approved", "audit"))
		check(t, signal("paid", "")) // now the only group uses steps
	})
}

// The broker cannot tell this group from one that only audits, and a plain handler's first signal must not be refused.
func TestASignalForAJobWithoutATagGoesToTheOnlyGroupBeforeItsFirstStep(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		sent, err := b.producer.Send(t.Context(), &client.Message{Topic: "orders"})
		check(t, err)
		check(t, b.client.CreateGroupWith(t.Context(), "billing", client.GroupOptions{}))
		_, err = b.client.Subscribe(t.Context(), "billing", "orders", client.SubscribeOptions{})
		check(t, err)
		for i, group := range []string{"", "billing"} {
			duplicate, err := b.client.Signal(t.Context(), client.JobRef{ID: sent.ID, Group: group}, "approved", []byte("true"))
			if err != nil || duplicate != (i > 0) {
				t.Errorf("the signal for the group %q gives %t, %v", group, duplicate, err)
			}
		}
	})
}

func TestCancelJobFailsUnlessTheJobWillNotRun(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		wantCancel := func(job *task.Job[int], want error) {
			t.Helper()
			if _, err := b.client.CancelJob(t.Context(), job.Ref()); !errors.Is(err, want) {
				t.Errorf("the cancellation gives %v, want %v", err, want)
			}
		}
		first := send(t, b.producer, add, pair{1, 2})
		wantCancel(first, client.ErrNoGroup)
		stop := b.startWorker(addingMux())
		wantResult(t, first, 3)
		wantCancel(first, client.ErrJobEnded)
		stop()
		second := send(t, b.producer, add, pair{3, 4})
		wantCancel(second, nil)
		wantCancel(second, nil)
	})
}

var _ task.Sender = (*client.ShardedProducer)(nil)

func TestAJobOfAWrappedSenderCanBeCancelled(t *testing.T) {
	withBothSenders(t, addingMux(), func(t *testing.T, s task.Sender) {
		job := send(t, struct{ task.Sender }{s}, add, pair{1, 2}, task.Delay(time.Hour))
		if view, err := s.InspectJob(t.Context(), job.Ref()); err != nil || view.State != "delayed" {
			t.Errorf("the job is %q, with the error %v", view.State, err)
		}
		check(t, job.Cancel(t.Context()))
	})
}

func TestOnlyEmbeddingMakesASender(t *testing.T) {
	type exportedMethods interface {
		Send(context.Context, *client.Message) (client.SendResult, error)
		Wait(context.Context, client.JobRef) (client.JobEnd, error)
		InspectJob(context.Context, client.JobRef) (client.JobView, error)
		CancelJob(context.Context, client.JobRef) ([]client.CancelledJob, error)
		SignalWithKey(context.Context, client.JobRef, string, string, []byte) (bool, error)
		StepsOfJob(context.Context, client.JobRef) (client.JobSteps, error)
	}
	if _, ok := any(struct{ exportedMethods }{}).(task.Sender); ok {
		t.Error("a type with only the exported methods is a Sender, so a new method would break it")
	}
	for _, wrapper := range []any{struct{ *client.Producer }{}, struct{ *client.ShardedProducer }{}, struct{ *tasktest.Queue }{}} {
		if _, ok := wrapper.(task.Sender); !ok {
			t.Errorf("%T is not a Sender", wrapper)
		}
	}
}
