package consoletest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// FailTasks sends one job for each tag to the topic with the group's name, and rejects it or fails its first attempt.
func (w *Work) FailTasks(group string, tags []string, reject bool) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), Patience)
	defer cancel()
	rules := client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: time.Hour}
	if err := errors.Join(w.Client.CreateTopicWith(ctx, group, client.TopicOptions{Queues: 1}), w.Client.CreateGroupWith(ctx, group, rules)); err != nil {
		w.T.Fatal(err)
	}
	s, err := w.Client.Register(ctx, group, client.RegisterOptions{})
	if err != nil {
		w.T.Fatal(err)
	}
	producer := w.Client.Producer(client.ProducerOptions{})
	for _, tag := range tags {
		if _, err := producer.Send(ctx, &client.Message{Topic: group, Tag: tag}); err != nil {
			w.T.Fatal(err)
		}
		batch, err := s.Pop(ctx, client.PopOptions{Topic: group, Await: Patience})
		if err != nil || len(batch.Deliveries) != 1 {
			w.T.Fatalf("%+v, %v", batch, err)
		}
		if d := batch.Deliveries[0]; reject {
			err = s.Reject(ctx, d, "no")
		} else {
			err = s.Fail(ctx, d, "busy")
		}
		if err != nil {
			w.T.Fatal(err)
		}
	}
}

// AddUsers makes ada, who may do everything, and guest, who may look.
func (w *Work) AddUsers() {
	w.T.Helper()
	look, err := admin.ParseRight("look *")
	if err := errors.Join(err, admin.AddUser(w.T.Context(), w.Client, "ada", "s3cret", nil), admin.AddUser(w.T.Context(), w.Client, "guest", "gu3st", nil, look)); err != nil {
		w.T.Fatal(err)
	}
}

// FinishWith acks the message that the work has leased, with a result.
func (w *Work) FinishWith(result string) {
	w.T.Helper()
	if err := w.Leased.SetResult([]byte(result)); err != nil {
		w.T.Fatal(err)
	}
	if _, err := w.Holder.Ack(w.T.Context(), w.Leased); err != nil {
		w.T.Fatal(err)
	}
}

// StartMailer adds the group mail, whose worker fails until fixed is set. It returns when all of its 30 jobs are
// retrying. Ten of them have the tag newsletter.
func (w *Work) StartMailer() (fixed *atomic.Bool) {
	t, fixed := w.T, new(atomic.Bool)
	ctx, stop := context.WithTimeout(t.Context(), 5*Patience)
	batch := make([]*client.Message, 30)
	for i := range batch {
		batch[i] = &client.Message{Tag: []string{"newsletter", "receipt", "receipt"}[i%3], Body: []byte(Hostile)}
	}
	_, err := w.Client.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "emails", batch)
	rules := client.GroupOptions{BackOff: client.BackOffFixed, BackOffMin: 2 * time.Hour}
	if err := errors.Join(err, w.Client.CreateGroupWith(ctx, "mail", rules)); err != nil {
		t.Fatal(err)
	}
	settled, stopped := make(chan struct{}, 3*len(batch)), make(chan error)
	go func() {
		stopped <- w.Client.Consumer("mail", "emails", client.ConsumerOptions{
			OnSettled: func(*client.Delivery, error) { settled <- struct{}{} },
		}).Run(ctx, func(context.Context, *client.Delivery) error {
			if fixed.Load() {
				return nil
			}
			return errors.New("connection refused " + Hostile)
		})
	}()
	t.Cleanup(func() { stop(); <-stopped })
	for range batch {
		select {
		case <-settled:
		case <-ctx.Done():
			t.Fatal("the worker has not attempted all jobs")
		}
	}
	return fixed
}

// PutSchedules adds the schedules leap and yearly, which send to the topic payments.
func (w *Work) PutSchedules(t *testing.T) {
	for _, s := range []client.Schedule{
		{Name: "leap", Cron: "30 2 29 2 *", Zone: "Europe/Berlin", SkipIfOpen: true, Message: client.Message{Body: []byte(Hostile)}},
		{Name: "yearly", Every: 365 * 24 * time.Hour},
	} {
		s.Message.Topic = "payments"
		if _, err := w.Client.PutSchedule(t.Context(), s, client.PutScheduleOptions{}); err != nil {
			t.Fatal(err)
		}
	}
}

// SendUsers sends messages with the keys user0, user1 and so on to a new topic with two queues.
func (w *Work) SendUsers(topic string, n int) []client.SendResult {
	w.T.Helper()
	batch := make([]*client.Message, n)
	for i := range batch {
		batch[i] = &client.Message{Key: fmt.Sprint("user", i), UniqueKey: fmt.Sprint("signup-", i), Body: []byte("x")}
	}
	created := w.Client.CreateTopicWith(w.T.Context(), topic, client.TopicOptions{Queues: 2})
	sent, err := w.Client.Producer(client.ProducerOptions{}).SendBatch(w.T.Context(), topic, batch)
	if err := errors.Join(created, err); err != nil {
		w.T.Fatal(err)
	}
	return sent
}

// FailAt rejects a message with an error from a line of app.py.
func (w *Work) FailAt(d *client.Delivery, text string, line int) {
	w.T.Helper()
	_, err := w.Holder.ChangeInvisible(w.T.Context(), []client.Change{{
		Delivery: d, Cause: client.CauseReject, Reason: text, File: "app.py", Line: line, Traceback: "Traceback:\n" + Hostile,
	}})
	if err != nil {
		w.T.Fatal(err)
	}
}

// numChildren is more than the 200 rows of a page.
const numChildren = 250

// StartStepJob returns a job that has saved a long value and waits for the signal "approved". It then awaits more children
// than a page shows, which no worker runs. suspensions has an element for each suspension after the first.
func (w *Work) StartStepJob() (id string, suspensions <-chan struct{}) {
	parent, child := task.New[task.None]("checkout", task.WithSteps()), task.New[task.None]("part", task.Topic("parts"))
	var mux task.Mux
	task.Handle(&mux, parent, func(ctx context.Context, _ task.None) error {
		step.Run(ctx, Hostile, func(context.Context) (string, error) { return strings.Repeat("x", 1000), nil })
		step.Wait[task.None](ctx, "approved", 0)
		parts := map[int]task.None{}
		for i := range numChildren {
			parts[i] = task.None{}
		}
		_, err := step.Gather(ctx, "parts", child, parts)
		return err
	})
	ctx, stop := context.WithCancel(context.Background())
	settled, stopped := make(chan struct{}, 10), make(chan error)
	go func() {
		stopped <- mux.Work(ctx, w.Client, func(o *client.ConsumerOptions) { o.OnSettled = func(*client.Delivery, error) { settled <- struct{}{} } })
	}()
	w.T.Cleanup(func() { stop(); <-stopped })
	job, err := parent.Send(ctx, w.Client.Producer(client.ProducerOptions{Create: true}), task.None{})
	if err != nil {
		w.T.Fatal(err)
	}
	<-settled
	return job.ID.String(), settled
}

// LongTask is the name of a task that is too long for a column.
const LongTask = "shop.fulfilment.warehouse.notifications.send_dispatch_confirmation"

// HostileTask would run if a page took it for markup.
const HostileTask = `<img/src="x"/onerror="document.title=1">`

type orderArgs struct {
	ID int `json:"order_id"`
}

// RunShop runs a worker with tasks that succeed, fail and hang, and returns when their jobs have all been tried.
func (w *Work) RunShop() (order17 client.MessageID) {
	w.T.Helper()
	ctx, stop := context.WithCancel(w.T.Context())
	var mux task.Mux
	add := func(name string, run func(context.Context) error, options ...task.Option) *task.Task[orderArgs, task.None] {
		x := task.New[orderArgs](name, options...)
		task.Handle(&mux, x, func(ctx context.Context, _ orderArgs) error { return run(ctx) })
		return x
	}
	refuse := func(context.Context) error { return client.ErrReject("connection refused") }
	charge, refund := add("shop.charge", refuse), add("shop.refund", refuse)
	mail := add(LongTask, func(context.Context) error { return nil })
	render := add("shop.render", func(context.Context) error { <-ctx.Done(); return nil })
	add(HostileTask, refuse)
	ended := make(chan error, 1)
	go func() {
		ended <- mux.Work(ctx, w.Client, client.Handlers(4), func(o *client.ConsumerOptions) { o.Logger = slog.New(slog.DiscardHandler) })
	}()
	w.T.Cleanup(func() { stop(); <-ended })

	producer := w.Client.Producer(client.ProducerOptions{Create: true})
	job, err := charge.Send(ctx, producer, orderArgs{17}, task.UniqueKey("order-17"))
	errs := []error{err}
	for id, x := range map[int]*task.Task[orderArgs, task.None]{
		170: charge, 18: refund, 19: mail, 20: render, 21: task.New[orderArgs]("shop.resize"), 22: task.New[orderArgs](HostileTask),
	} {
		_, err := x.Send(ctx, producer, orderArgs{id})
		errs = append(errs, err)
	}
	_, err = mail.Send(ctx, producer, orderArgs{23}, task.Delay(time.Hour))
	err2 := w.putLeftOverSchedule(ctx, "shop.refund")
	if err := errors.Join(append(errs, err, err2)...); err != nil {
		w.T.Fatal(err)
	}
	testwait.Until(w.T, "the first tick is sent", func() bool {
		list, err := w.Client.Schedules(ctx, "tasks")
		return err == nil && list[0].Sent > 0
	})
	if _, err := admin.PauseSchedule(ctx, w.Client, "shop.refund"); err != nil {
		w.T.Fatal(err)
	}
	testwait.Until(w.T, "all jobs were tried", func() bool {
		schedules, err := w.Client.Schedules(ctx, "tasks")
		list, err2 := w.Client.Tasks(ctx, client.TaskQuery{Group: "tasks"})
		leased, _ := plumbing.CountLeases(ctx, w.Client, "tasks", "")
		return err == nil && err2 == nil && leased > 0 && schedules[0].LastRun == "dead" && schedules[0].Undeclared && len(list.Tasks) == 6 &&
			!slices.ContainsFunc(list.Tasks, func(x client.TaskInfo) bool {
				return x.Name != "shop.render" && x.LastHour == client.TaskAttempts{} || x.Name == "shop.charge" && x.LastHour.Died < 2
			})
	})
	return job.ID
}

// putLeftOverSchedule puts the schedule of a task on the topic tasks, as a worker that no longer runs has declared it.
func (w *Work) putLeftOverSchedule(ctx context.Context, name string) error {
	hook := clienthook.Of(w.Client)
	s, err := hook.EncodeSchedule(&client.Schedule{Name: name, Every: time.Second, Message: client.Message{
		Topic: "tasks", Tag: name, Properties: []client.Property{{Name: codec.PropertyProgram, Value: "task"}},
	}})
	if err != nil {
		return err
	}
	return hook.Call(ctx, protocol.OpPutSchedule, nil, s, new(protocol.PutScheduleAnswer))
}
