package browsertest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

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
	order17 := w.RunShop()
	b := openTab(t, w.URL)
	b.showsRow("Failing tasks", "shop.charge since ", "connection refused", consoletest.HostileTask)
	for _, x := range []struct {
		question     string
		clicks, want []string
	}{
		{"which task fails", []string{"shop.charge"}, []string{"Failing since", "connection refused"}},
		{"which task is slow", []string{"Tasks"}, []string{consoletest.LongTask, " ms"}},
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
	b.showsRow(consoletest.LongTask)

	b.do(`document.getElementById("search").select()`)
	b.keys("order_id:17\r")
	b.showsRow(order17.String(), "shop.charge", "tasks: dead")

	b.resize(390, 800)
	for _, address := range []string{"tasks?task=" + consoletest.LongTask, "tasks"} {
		b.show(address)
		if wide := eval[float64](b, "document.documentElement.scrollWidth"); wide > 390 {
			t.Errorf("%q is %g pixels wide", address, wide)
		}
		if texts := eval[[]string](b, faint); len(texts) > 0 {
			t.Errorf("%q has too little contrast in %q", address, texts)
		}
	}
	lines := fmt.Sprintf(`[...[...document.querySelectorAll("a.task")].find((a) => a.textContent === %q).children].map((x) => x.getBoundingClientRect())`, consoletest.LongTask)
	if !eval[bool](b, `((parts) => parts.at(-1).top > parts[0].top && parts.every((x) => x.height < 30))(`+lines+`)`) {
		t.Error("a long name does not break at its dots")
	}
	if page := eval[string](b, "document.documentElement.outerHTML"); strings.Contains(page, "<img") {
		t.Errorf("a task's name became markup: %s", page)
	}
}

func TestStoppedSearchSaysWhatItHasNotRead(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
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
	w.FailTasks("dead", []string{"mail", "charge", "mail", ""}, true)
	counts := func(filter string) (got []string) {
		for _, row := range w.Rows("failed", url.Values{"group": {"dead"}, "q": {filter}}) {
			got = append(got, fmt.Sprint(row["task"], "=", row["count"]))
		}
		return got
	}
	for filter, want := range map[string][]string{"": {"mail=2", "=1", "charge=1"}, "CHAR no": {"charge=1"}, "error:charge": nil} {
		if got := counts(filter); !slices.Equal(got, want) {
			t.Errorf("the filter %q selects %q, want %q", filter, got, want)
		}
	}
	kind := w.Rows("failed", url.Values{"group": {"dead"}})[0]["kind"].(string)
	w.Act("drop", url.Values{"group": {"dead"}, "kind": {kind}, "untagged": {"1"}}, http.StatusOK, nil)
	b := openTab(t, w.URL)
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
	w.FailTasks("shop", []string{"mail", "charge"}, true)
	w.FailTasks("images", []string{"resize"}, true)
	w.Act("create-topic", url.Values{"name": {"gpu"}}, http.StatusOK, nil) // no worker has ever run its task
	w.Act("create-group", url.Values{"name": {"gpu"}, "topic": {"gpu"}}, http.StatusOK, nil)
	w.Act("send", url.Values{"topic": {"gpu"}, "tag": {"render"}}, http.StatusOK, nil)
	if all, one := w.Rows("tasks", nil), w.Rows("tasks", url.Values{"group": {"images"}}); len(all) != 4 || len(one) != 1 || one[0]["slow_s"] != -1.0 {
		t.Fatalf("all groups have %v, and one has %v", all, one)
	}
	b := openTab(t, w.URL)
	b.show("tasks")
	b.showsRow("No consumers", "gpu")
	b.until(`document.querySelector('tr.failing td[data-title="run p99"]').textContent.endsWith("s")`)
	b.click("resize")
	b.shows("runs in the group images")
}
