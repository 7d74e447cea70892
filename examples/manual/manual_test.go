// Package manual runs the Go examples of the manual against a broker. TestUserGuideGoExamplesAreTested in cmd/leasemq
// checks that the pages show exactly this code.
package manual

import (
	"context"
	"errors"
	"log"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
)

// connect starts a broker and returns a client for it. Calling stop ends ctx, and so ends a consumer's Run.
func connect(t *testing.T) (ctx context.Context, stop func(), c *client.Client) {
	ctx, stop = context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(stop)
	return ctx, stop, brokertest.Start(t)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// send stores messages with one key, so that they share a queue.
func send(ctx context.Context, t *testing.T, c *client.Client, topic string, bodies ...string) {
	t.Helper()
	p := c.Producer(client.ProducerOptions{Create: true})
	for _, body := range bodies {
		_, err := p.Send(ctx, &client.Message{Topic: topic, Key: "k", Body: []byte(body)})
		must(t, err)
	}
}

func wantEqual(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// wantBacklog checks the number of ready and delayed jobs that a new group finds in a topic.
func wantBacklog(ctx context.Context, t *testing.T, c *client.Client, topic string, ready, delayed uint64) {
	t.Helper()
	must(t, c.CreateGroupWith(ctx, "check", client.GroupOptions{}))
	_, err := c.Subscribe(ctx, "check", topic, client.SubscribeOptions{})
	must(t, err)
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: "check"})
	must(t, err)
	if len(rows) != 1 || rows[0].Ready != ready || rows[0].Delayed != delayed {
		t.Errorf("the backlog is %+v, want %d ready and %d delayed", rows, ready, delayed)
	}
}

func TestWorker(t *testing.T) {
	ctx, stop, c := connect(t)
	send(ctx, t, c, "orders", "tea")
	var charged []string
	charge := func(_ context.Context, order []byte) error {
		charged = append(charged, string(order))
		stop()
		return nil
	}

	err := c.Work(ctx, "billing", "orders", func(ctx context.Context, d *client.Delivery) error {
		order, err := d.Body()
		if err != nil {
			return err
		}
		return charge(ctx, order)
	}, client.Handlers(16))

	must(t, err)
	wantEqual(t, charged, "tea")
}

func TestAWorkerStatesItsRules(t *testing.T) {
	ctx, stop, c := connect(t)
	send(ctx, t, c, "prompts", "to be")
	var group *client.GroupInfo
	handle := func(ctx context.Context, _ *client.Delivery) (err error) {
		defer stop()
		group, err = c.ShowGroup(ctx, "inference")
		return err
	}

	limits := func(o *client.ConsumerOptions) {
		o.MaxPerKey, o.MaxRate, o.RatePer = 2, 30, time.Minute
		o.BackOff, o.BackOffMin = client.BackOffFixed, 10*time.Second
	}
	err := c.Work(ctx, "inference", "prompts", handle, limits)

	must(t, err)
	if r := group.Rules; r.MaxPerKey != 2 || r.MaxRate != 30 || r.RatePerMs != 60_000 || r.BackOffMinMs != 10_000 {
		t.Errorf("the group has the rules %+v", r)
	}
}

func TestLimitedRetriesEndWithTheFourthFailure(t *testing.T) {
	ctx, stop, c := connect(t)
	send(ctx, t, c, "orders", "tea")
	var attempts int
	handle := func(_ context.Context, d *client.Delivery) error {
		attempts++
		if d.IsLastAttempt() {
			stop()
		}
		return client.RetryAfter(errors.New("the card was declined"), time.Millisecond)
	}

	err := c.Work(ctx, "billing", "orders", func(ctx context.Context, d *client.Delivery) error {
		d.LimitRetries(3) // the fourth failure makes the job dead
		return handle(ctx, d)
	})

	must(t, err)
	rows, err := c.Backlog(t.Context(), client.BacklogFilter{Group: "billing"})
	must(t, err)
	if attempts != 4 || len(rows) != 1 || rows[0].Dead != 1 {
		t.Errorf("the backlog after %d attempts is %+v, want one dead job after 4", attempts, rows)
	}
}

func TestResultAndOutput(t *testing.T) {
	ctx, stop, c := connect(t)
	sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "prompts", Body: []byte("to be")})
	must(t, err)
	generate := func(prompt []byte) [][]byte { return [][]byte{prompt, []byte(" or not")} }
	worker, ended := c.Consumer("inference", "prompts", client.ConsumerOptions{Create: true}), make(chan error)
	go func() {
		ended <- worker.Run(ctx, func(_ context.Context, d *client.Delivery) error {
			prompt, _ := d.Body()
			var answer []byte

			for _, token := range generate(prompt) {
				answer = append(answer, token...)
				d.Emit(token) // readers learn if output is missing
			}
			return d.SetResult(answer)
		})
	}()
	var shown strings.Builder

	end, err := c.Follow(ctx, client.JobRef{Topic: "prompts", ID: sent.ID}, func(chunk client.Chunk) error {
		if chunk.Restarted { // the output starts again, as after a failure
			shown.Reset()
		}
		_, err := shown.Write(chunk.Data)
		return err
	})

	stop()
	must(t, errors.Join(err, <-ended))
	wantEqual(t, []string{shown.String(), string(end.Result)}, "to be or not", "to be or not")
}

func TestLongJobResumesAtItsCheckpoint(t *testing.T) {
	ctx, stop, c := connect(t)
	send(ctx, t, c, "ledgers", "2026")
	var cursors []string
	reconcilePage := func(_ context.Context, cursor string) (next string, err error) {
		switch cursors = append(cursors, cursor); len(cursors) {
		case 1:
			return "page 2", nil
		case 2:
			return "", errors.New("the database is down")
		}
		stop()
		return "", nil
	}

	needsProgress := func(o *client.ConsumerOptions) { o.ProgressTimeout = 5 * time.Minute }
	err := c.Work(ctx, "reconcile", "ledgers", func(ctx context.Context, d *client.Delivery) error {
		cursor := string(d.Checkpoint) // empty in the first attempt
		for {
			next, err := reconcilePage(ctx, cursor)
			if err != nil || next == "" {
				return err
			}
			if err := d.SaveCheckpoint(ctx, []byte(next)); err != nil {
				return err
			}
			d.Progress("at " + next)
			cursor = next
		}
	}, needsProgress)

	must(t, err)
	wantEqual(t, cursors, "", "page 2", "page 2")
}

func TestSendWithUniqueKey(t *testing.T) {
	ctx, _, c := connect(t)
	example := func() error {
		p := c.Producer(client.ProducerOptions{Create: true}) // create missing topics
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		sent, err := p.Send(ctx, &client.Message{
			Topic:     "orders",
			UniqueKey: "order-4711",
			Body:      []byte(`{"item": "coffee", "count": 2}`),
		})
		if err != nil {
			return err
		}
		log.Println("stored as", sent.ID)
		return nil
	}
	must(t, example())
	must(t, example())
	wantBacklog(ctx, t, c, "orders", 1, 0)
}

func TestSendAsync(t *testing.T) {
	ctx, _, c := connect(t)
	p := c.Producer(client.ProducerOptions{Create: true})
	clicks := slices.Repeat([][]byte{[]byte("click")}, 100)
	example := func() error {
		sends := p.NewSendGroup()
		for _, click := range clicks {
			m := &client.Message{Topic: "clicks", Body: click}
			if err := sends.SendAsync(ctx, m, nil); err != nil {
				return err
			}
		}
		return sends.Wait(ctx) // waits for all results, and fails if a send has failed
	}
	must(t, example())
	wantBacklog(ctx, t, c, "clicks", 100, 0)
}

func TestRecall(t *testing.T) {
	ctx, _, c := connect(t)
	p := c.Producer(client.ProducerOptions{Create: true})
	order := []byte("4711")
	example := func() error {
		sent, err := p.Send(ctx, &client.Message{Topic: "timeouts", Body: order, Delay: 30 * time.Minute})
		if err != nil {
			return err
		}
		id, _ := sent.Delayed() // store id.String() with the order

		// Later, when the order is paid, parse the stored text with client.ParseDelayedID to get id again:
		err = p.Recall(ctx, "timeouts", id)
		if errors.Is(err, client.ErrAlreadyDelivered) {
			log.Println("too late: the timeout is already in its queue")
		}
		return err
	}
	must(t, example())
	wantBacklog(ctx, t, c, "timeouts", 0, 0)
}

func TestRejectAndRetry(t *testing.T) {
	ctx, _, c := connect(t)
	must(t, c.CreateGroupWith(ctx, "billing", client.GroupOptions{BackOff: client.BackOffNone, MaxFailures: 5}))
	send(ctx, t, c, "orders", "card expired", "connection refused")
	running, stop := context.WithCancel(ctx)
	defer stop()
	outcomes := 0
	worker := c.Consumer("billing", "orders", client.ConsumerOptions{OnSettled: func(*client.Delivery, error) {
		if outcomes++; outcomes == 4+5 { // one job is rejected in its fourth attempt, and the other fails five times
			stop()
		}
	}})
	must(t, worker.Run(running, func(ctx context.Context, d *client.Delivery) error {
		if d.Failures >= 3 {
			attempts, err := d.Attempts(ctx) // newest first
			if err == nil && len(attempts) > 0 && strings.Contains(attempts[0].Error, "card expired") {
				return client.ErrReject("the customer did not renew the card")
			}
		}
		body, _ := d.Body()
		return errors.New(string(body))
	}))

	query := client.DeadQuery{Error: "connection refused"}
	result, err := c.RetryDead(ctx, "billing", query, client.DeadOptions{Rate: 100})

	must(t, err)
	if result.Done != 1 {
		t.Errorf("%d jobs were retried, want 1", result.Done)
	}
	var dead []string
	for letter, err := range c.DeadLetters(ctx, "billing", client.DeadQuery{}) {
		must(t, err)
		dead = append(dead, letter.Error)
	}
	wantEqual(t, dead, "the customer did not renew the card")
}

func TestOneJobOfABatchFails(t *testing.T) {
	outer, _, c := connect(t)
	ctx, stop := context.WithCancel(outer)
	defer stop()
	send(ctx, t, c, "rows", "first", "bad", "last")
	type Row = string
	parseRow := func(d *client.Delivery) (Row, error) {
		body, err := d.Body()
		if string(body) == "bad" {
			err = errors.New("not a row")
		}
		return Row(body), err
	}
	var inserted []Row
	insert := func(_ context.Context, rows []Row) error {
		if inserted = append(inserted, rows...); slices.Contains(rows, "last") {
			stop()
		}
		return nil
	}

	err := c.WorkBatch(ctx, "importer", "rows", func(ctx context.Context, batch []*client.Delivery) error {
		var errs client.BatchError // a job without an error is acked
		var rows []Row
		for _, d := range batch {
			row, err := parseRow(d)
			if err != nil {
				errs.Add(d, client.ErrReject(err.Error())) // only this job is dead
				continue
			}
			rows = append(rows, row)
		}
		if err := insert(ctx, rows); err != nil {
			return err // all jobs of the batch are retried
		}
		return &errs
	}, client.BatchSize(100), client.BatchWait(50*time.Millisecond))

	must(t, err)
	wantEqual(t, inserted, "first", "last")
	var dead []string
	for letter, err := range c.DeadLetters(outer, "importer", client.DeadQuery{}) {
		must(t, err)
		dead = append(dead, letter.Error)
	}
	wantEqual(t, dead, "not a row")
}

func TestAssignedQueues(t *testing.T) {
	ctx, stop, c := connect(t)
	send(ctx, t, c, "changes", "created", "paid", "shipped")
	var applied []string
	index := struct{ Apply client.Handler }{func(_ context.Context, d *client.Delivery) error {
		change, err := d.Body()
		if applied = append(applied, string(change)); len(applied) == 3 {
			stop()
		}
		return err
	}}

	search := c.Consumer("search", "changes", client.ConsumerOptions{Create: true})
	err := search.RunAssigned(ctx, func(ctx context.Context, d *client.Delivery) error {
		return index.Apply(ctx, d) // one call at a time for each queue
	})

	must(t, err)
	wantEqual(t, applied, "created", "paid", "shipped")
}

func TestSchedule(t *testing.T) {
	ctx, _, c := connect(t)

	_, err := c.PutSchedule(ctx, client.Schedule{
		Name: "nightly", Cron: "30 2 * * *", Zone: "Europe/Berlin", SkipIfOpen: true,
		Message: client.Message{Topic: "reports", Body: []byte("daily")},
	}, client.PutScheduleOptions{Create: true})

	must(t, err)
	list, err := c.Schedules(ctx, "reports")
	must(t, err)
	if len(list) != 1 || list[0].Next.Minute() != 30 {
		t.Errorf("the broker has the schedules %+v", list)
	}
}

func TestWorkerRunsOnATestBroker(t *testing.T) {
	handle := func(_ context.Context, d *client.Delivery) error { return d.SetResult([]byte("paid")) }
	c := brokertest.Start(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	// Without retries, a handler's error ends the job, and Wait reports it.
	if err := c.CreateGroupWith(ctx, "billing", client.GroupOptions{Profile: "jobs", MaxFailures: 1}); err != nil {
		t.Fatal(err)
	}
	go c.Work(ctx, "billing", "orders", handle)
	sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	end, err := c.Wait(ctx, client.JobRef{ID: sent.ID})
	if err != nil {
		t.Fatal(err)
	}
	if end.Ending != client.EndingDone {
		t.Fatalf("the job is %s: %s", end.Ending, end.Error)
	}
	if string(end.Result) != "paid" {
		t.Errorf("the result is %q", end.Result)
	}
}
