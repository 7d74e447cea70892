package manual

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

type WelcomeArgs struct {
	User int `json:"user"`
}

var Welcome = task.New[WelcomeArgs]("mail.welcome", task.Retries(5), task.Timeout(time.Minute))

func TestTaskRunsOnABroker(t *testing.T) {
	ctx, stop, c := connect(t)
	welcomed := 0
	sendWelcome := func(_ context.Context, user int) error {
		welcomed = user
		stop()
		return nil
	}

	producer := c.Producer(client.ProducerOptions{Create: true})
	job, err := Welcome.Send(ctx, producer, WelcomeArgs{User: 7}, task.Delay(time.Second))
	must(t, err)

	var mux task.Mux
	task.Handle(&mux, Welcome, func(ctx context.Context, a WelcomeArgs) error {
		return sendWelcome(ctx, a.User)
	})
	err = mux.Work(ctx, c, client.Handlers(10))
	must(t, err)

	if _, err := job.Wait(t.Context()); err != nil || welcomed != 7 {
		t.Errorf("user %d was welcomed, %v", welcomed, err)
	}
}

// startWorker runs mux against a broker until the test ends.
func startWorker(t *testing.T, mux *task.Mux) (context.Context, *client.Client, *client.Producer) {
	ctx, stop, c := connect(t)
	ended := make(chan error)
	go func() { ended <- mux.Work(ctx, c) }()
	t.Cleanup(func() {
		stop()
		must(t, <-ended)
	})
	return ctx, c, c.Producer(client.ProducerOptions{Create: true})
}

type BillArgs struct {
	Cents int `json:"cents"`
	Count int `json:"count"`
}

var Bill = task.NewWithResult[BillArgs, int]("billing.total")

func bill(ctx context.Context, a BillArgs) (int, error) {
	if a.Count < 1 {
		return 0, client.ErrReject("empty order")
	}
	return a.Cents * a.Count, nil
}

func TestSenderGetsTheResultOrTheReasonOfADeadJob(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, Bill, bill)
	ctx, _, producer := startWorker(t, &mux)
	example := func() (int, error) {
		job, err := Bill.Send(ctx, producer, BillArgs{Cents: 350, Count: 2})
		if err != nil {
			return 0, err
		}
		return job.Wait(ctx) // returns 700
	}
	if total, err := example(); total != 700 || err != nil {
		t.Errorf("got %d, %v", total, err)
	}

	empty, err := Bill.Send(ctx, producer, BillArgs{})
	must(t, err)
	_, err = empty.Wait(ctx)
	if dead, ok := errors.AsType[*task.JobError](err); !ok || dead.Reason != "empty order" {
		t.Errorf("the wait for an empty order returned %v", err)
	}
}

var Digest = task.New[task.None]("mail.digest", task.Cron("0 7 * * *", "Europe/Berlin"), task.SkipIfOpen(true))

func TestWorkerDeclaresTheScheduleOfItsTask(t *testing.T) {
	var ticks []time.Time
	sendDigest := func(_ context.Context, tick time.Time) error {
		ticks = append(ticks, tick)
		return nil
	}
	var mux task.Mux

	task.Handle(&mux, Digest, func(ctx context.Context, _ task.None) error {
		return sendDigest(ctx, task.Delivery(ctx).Tick()) // the scheduled time, even if the job runs late
	})

	ctx, c, producer := startWorker(t, &mux)
	unscheduled, err := Digest.Send(ctx, producer, task.None{})
	must(t, err)
	_, err = unscheduled.Wait(ctx) // the worker has now started
	must(t, err)
	list, err := c.Schedules(ctx, task.DefaultTopic)
	must(t, err)
	if len(list) != 1 || list[0].Name != "mail.digest" || list[0].Zone != "Europe/Berlin" || !list[0].SkipIfOpen {
		t.Fatalf("the broker has the schedules %+v", list)
	}
	id, err := admin.RunSchedule(ctx, c, "mail.digest")
	must(t, err)
	_, err = Digest.Job(producer, id).Wait(ctx)
	must(t, err)
	if len(ticks) < 2 || !ticks[0].IsZero() || ticks[1].IsZero() {
		t.Errorf("the ticks are %v, want one only for the job of the schedule", ticks)
	}
}

func TestMiddlewareLogsEachAttempt(t *testing.T) {
	var logged strings.Builder
	logger := slog.New(slog.NewTextHandler(&logged, nil))
	var mux task.Mux
	task.HandleWithResult(&mux, Bill, bill)

	mux.Use(func(next client.Handler) client.Handler {
		return func(ctx context.Context, d *client.Delivery) error {
			start := time.Now()
			err := next(ctx, d)
			outcome := client.OutcomesOf(ctx, err, 1)[0] // such as acked, failed or postponed
			logger.Info("ran a job", "task", d.Tag(), "outcome", outcome, "took", time.Since(start))
			return err
		}
	})

	ctx, _, producer := startWorker(t, &mux)
	for count, outcome := range []string{"rejected", "acked"} {
		job, err := Bill.Send(ctx, producer, BillArgs{Count: count})
		must(t, err)
		_, err = job.Wait(ctx)
		if want := "task=billing.total outcome=" + outcome; !strings.Contains(logged.String(), want) {
			t.Errorf("the job has ended with %v, and the log lacks %q:\n%s", err, want, &logged)
		}
	}
}

func TestAnEmptyOrderIsRejected(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, Bill, bill)
	q := tasktest.New(t, &mux)
	if _, err := Bill.Send(t.Context(), q, BillArgs{Cents: 350}); err != nil {
		t.Fatal(err)
	}
	if sent := tasktest.Sent(q, Bill); len(sent) != 1 || sent[0].Cents != 350 {
		t.Errorf("sent %v", sent)
	}
	q.Drain() // runs the jobs on this goroutine
	if len(q.Dead()) != 1 {
		t.Errorf("the jobs are %+v, want a dead one", q.Jobs())
	}
}

func TestTasksPageShowsTheTestedCode(t *testing.T) {
	checkPageShowsTestedCode(t, "tasks-go.md", "tasks_test.go")
}

func checkPageShowsTestedCode(t *testing.T, pageName, testFile string) {
	unindented := func(path string) string {
		text, err := os.ReadFile(path)
		must(t, err)
		return strings.ReplaceAll(string(text), "\t", "")
	}
	page := unindented("../../docs/" + pageName)
	blocks, tested := strings.Split(page, "```go\n")[1:], unindented(testFile)
	if len(blocks) == 0 {
		t.Error("the page has no examples")
	}
	for _, block := range blocks {
		if code, _, _ := strings.Cut(block, "```"); !strings.Contains(tested, code) {
			t.Errorf("this example is not tested:\n%s", code)
		}
	}
}
