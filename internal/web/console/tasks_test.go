package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const longTask = "shop.fulfilment.warehouse.notifications.send_dispatch_confirmation"

// hostileTask would run if a page took it for markup.
const hostileTask = `<img/src="x"/onerror="document.title=1">`

type orderArgs struct {
	ID int `json:"order_id"`
}

// runShop runs a worker with tasks that succeed, fail and hang, and returns when their jobs have all been tried.
func (w *work) runShop() (order17 client.MessageID) {
	w.t.Helper()
	ctx, stop := context.WithCancel(w.t.Context())
	var mux task.Mux
	add := func(name string, run func(context.Context) error, options ...task.Option) *task.Task[orderArgs, task.None] {
		x := task.New[orderArgs](name, options...)
		task.Handle(&mux, x, func(ctx context.Context, _ orderArgs) error { return run(ctx) })
		return x
	}
	refuse := func(context.Context) error { return client.ErrReject("connection refused") }
	charge, refund := add("shop.charge", refuse), add("shop.refund", refuse)
	mail := add(longTask, func(context.Context) error { return nil })
	render := add("shop.render", func(context.Context) error { <-ctx.Done(); return nil })
	add(hostileTask, refuse)
	ended := make(chan error, 1)
	go func() {
		ended <- mux.Run(ctx, w.client, client.ConsumerOptions{Workers: 4, Logger: slog.New(slog.DiscardHandler)})
	}()
	w.t.Cleanup(func() { stop(); <-ended })

	producer := w.client.Producer(client.ProducerOptions{Create: true})
	job, err := charge.Send(ctx, producer, orderArgs{17}, task.UniqueKey("order-17"))
	errs := []error{err}
	for id, x := range map[int]*task.Task[orderArgs, task.None]{
		170: charge, 18: refund, 19: mail, 20: render, 21: task.New[orderArgs]("shop.resize"), 22: task.New[orderArgs](hostileTask),
	} {
		_, err := x.Send(ctx, producer, orderArgs{id})
		errs = append(errs, err)
	}
	_, err = mail.Send(ctx, producer, orderArgs{23}, task.Delay(time.Hour))
	_, err2 := w.client.PutSchedule(ctx, client.Schedule{
		Name: "shop.refund", Every: time.Second, Message: client.Message{Topic: "tasks", Tag: "shop.refund"},
	}, client.PutScheduleOptions{})
	if err := errors.Join(append(errs, err, err2)...); err != nil {
		w.t.Fatal(err)
	}
	testwait.Until(w.t, "the first tick is sent", func() bool {
		list, err := w.client.Schedules(ctx, "tasks")
		return err == nil && list[0].Sent > 0
	})
	if _, err := w.client.PauseSchedule(ctx, "shop.refund"); err != nil {
		w.t.Fatal(err)
	}
	testwait.Until(w.t, "all jobs were tried", func() bool {
		schedules, err := w.client.Schedules(ctx, "tasks")
		list, err2 := w.client.Tasks(ctx, client.TaskQuery{Group: "tasks"})
		leased, _ := w.client.CountLeases(ctx, "tasks", "")
		return err == nil && err2 == nil && leased > 0 && schedules[0].LastRun == "dead" && schedules[0].Undeclared && len(list.Tasks) == 6 &&
			!slices.ContainsFunc(list.Tasks, func(x client.TaskInfo) bool {
				return x.Name != "shop.render" && x.LastHour == client.TaskAttempts{} || x.Name == "shop.charge" && x.LastHour.Died < 2
			})
	})
	return job.ID
}

// click follows the first link with the given text.
func (b *tab) click(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf(`((a) => a && (a.click(), true))([...document.querySelectorAll("a")].find((a) => a.textContent === %q))`, text))
}

// showsRow waits for a row that has all the texts.
func (b *tab) showsRow(texts ...string) {
	b.t.Helper()
	list, _ := json.Marshal(texts)
	b.until(fmt.Sprintf(`[...document.querySelectorAll("tr, li")].some((x) => %s.every((text) => x.textContent.includes(text)))`, list))
}

func TestQuestionsOfAnIncidentAreAnsweredWithinTwoClicks(t *testing.T) {
	w := startWork(t)
	order17 := w.runShop()
	b := openTab(t, w.url)
	b.showsRow("Failing tasks", "shop.charge since ", "connection refused", hostileTask)
	for _, x := range []struct {
		question     string
		clicks, want []string
	}{
		{"which task fails", []string{"shop.charge"}, []string{"Failing since", "connection refused"}},
		{"which task is slow", []string{"Tasks"}, []string{longTask, " ms"}},
		{"what runs now", []string{"Tasks", "shop.render"}, []string{`{"order_id":20}`, "Release"}},
		{"why a job does not start", []string{"shop.resize"}, []string{"No running worker knows this task"}},
		{"what is delayed", []string{"Delayed"}, []string{"later"}},
		{"whether the schedule worked", []string{"Schedules"}, []string{"shop.refund", "dead", "No worker declares this schedule"}},
	} {
		t.Log(x.question)
		b.show("")
		for _, link := range x.clicks {
			b.click(link)
		}
		b.showsRow(x.want...)
	}
	b.show("leases?group=tasks")
	b.showsRow("shop.render")
	b.show("delayed?topic=tasks")
	b.showsRow(longTask)
	b.show("retrying?group=tasks")
	b.showsRow("shop.resize", "unknown task")

	b.do(`document.getElementById("search").select()`)
	b.keys("order_id:17\r")
	b.showsRow(order17.String(), "shop.charge", "tasks: dead")

	b.resize(390, 800)
	for _, address := range []string{"tasks?task=" + longTask, "tasks"} {
		b.show(address)
		if wide := eval[float64](b, "document.documentElement.scrollWidth"); wide > 390 {
			t.Errorf("%q is %g pixels wide", address, wide)
		}
		if texts := eval[[]string](b, faint); len(texts) > 0 {
			t.Errorf("%q has too little contrast in %q", address, texts)
		}
	}
	lines := fmt.Sprintf(`[...[...document.querySelectorAll("a.task")].find((a) => a.textContent === %q).children].map((x) => x.getBoundingClientRect())`, longTask)
	if !eval[bool](b, `((parts) => parts.at(-1).top > parts[0].top && parts.every((x) => x.height < 30))(`+lines+`)`) {
		t.Error("a long name does not break at its dots")
	}
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("a task's name became markup: %s", page)
	}
}

func TestSearchFindsJobsByTaskArgumentAndUniqueKey(t *testing.T) {
	w := startWork(t)
	order17 := w.runShop().String()
	for text, want := range map[string]int{"order_id:17": 1, "order-17": 1, "charge 17": 1, "task:charge": 2, "task:refund order_id:17": 0} {
		ids, gaps := w.search(url.Values{"text": {text}, "topic": {"tasks"}})
		if len(ids) != want || want > 0 && !slices.Contains(ids, order17) || len(gaps) > 0 {
			t.Errorf("%q finds %v with the gaps %q, want %d jobs", text, ids, gaps, want)
		}
	}
}

func TestStoppedSearchSaysWhatItHasNotRead(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	// The page gets the first part of the real answer, and then waits as it would for a long search.
	b.do(`{
		const real = fetch;
		window.fetch = async (url, options) => {
			const response = await real(url, options);
			if (!url.startsWith("api/search")) return response;
			const first = new TextEncoder().encode((await response.text()).split("\n")[0] + "\n");
			const start = (c) => { c.enqueue(first); options.signal.onabort = () => c.error(options.signal.reason); };
			return new Response(new ReadableStream({ start }), { headers: response.headers });
		};
	}`)
	b.open("search?text=missing")
	b.shows("Searching: read 0 of ")
	b.press("#top", "Stop")
	b.shows("The search is incomplete. It was stopped, and read 0 of ")
}

func TestTasksWithOneErrorHaveTheirOwnRowsAndButtons(t *testing.T) {
	w := startWork(t)
	w.failTasks("dead", []string{"mail", "charge", "mail", ""}, true)
	counts := func(filter string) (got []string) {
		for _, row := range w.rows("failed", url.Values{"group": {"dead"}, "q": {filter}}) {
			got = append(got, fmt.Sprint(row["task"], "=", row["count"]))
		}
		return got
	}
	for filter, want := range map[string][]string{"": {"mail=2", "=1", "charge=1"}, "CHAR no": {"charge=1"}, "error:charge": nil} {
		if got := counts(filter); !slices.Equal(got, want) {
			t.Errorf("the filter %q selects %q, want %q", filter, got, want)
		}
	}
	kind := w.rows("failed", url.Values{"group": {"dead"}})[0]["kind"].(string)
	w.act("drop", url.Values{"group": {"dead"}, "kind": {kind}, "untagged": {"1"}}, http.StatusOK, nil)
	b := openTab(t, w.url)
	b.show("failed?group=dead")
	b.press("tbody", "Drop")
	b.shows("Drop 2 messages?")
	b.press("#dialog", "Drop")
	b.shows("dropped 2 messages")
	if got := counts(""); !slices.Equal(got, []string{"charge=1"}) {
		t.Errorf("%q are left", got)
	}
}

func TestThePageOfTasksShowsAllGroupsAndTimesFailedAttempts(t *testing.T) {
	w := startWork(t)
	w.failTasks("shop", []string{"mail", "charge"}, true)
	w.failTasks("images", []string{"resize"}, true)
	w.act("create-topic", url.Values{"name": {"gpu"}}, http.StatusOK, nil) // no worker has ever run its task
	w.act("create-group", url.Values{"name": {"gpu"}, "topic": {"gpu"}}, http.StatusOK, nil)
	w.act("send", url.Values{"topic": {"gpu"}, "tag": {"render"}}, http.StatusOK, nil)
	if all, one := w.rows("tasks", nil), w.rows("tasks", url.Values{"group": {"images"}}); len(all) != 4 || len(one) != 1 || one[0]["slow_s"] != -1.0 {
		t.Fatalf("all groups have %v, and one has %v", all, one)
	}
	b := openTab(t, w.url)
	b.show("tasks")
	b.showsRow("No consumers", "gpu")
	b.until(`document.querySelector('tr.failing td[data-title="run p99"]').textContent.endsWith("s")`)
	b.click("resize")
	b.shows("runs in the group images")
}
