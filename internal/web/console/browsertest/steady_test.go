package browsertest

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// These tests check that rows stay in place under the pointer and the keyboard's focus.

// column returns the texts of a column, without the rows that are struck out.
func (b *tab) column(title string) []string {
	b.t.Helper()
	cells := fmt.Sprintf("tr:not(.gone) td[data-title=%q]", title)
	return eval[[]string](b, fmt.Sprintf(`[...document.querySelectorAll(%q)].map((td) => td.innerText)`, cells))
}

// boxes returns where the rows and their buttons are in the window.
func (b *tab) boxes() string {
	b.t.Helper()
	return eval[string](b, `[...document.querySelectorAll("tbody tr, tbody button")].map((node) => node.getBoundingClientRect())
		.map((box) => [box.x, box.y, box.height].map(Math.round)).join(" ")`)
}

// release presses the button behind which the changes of a table wait.
func (b *tab) release() {
	b.t.Helper()
	b.until(`((button) => button && (button.click(), true))(document.querySelector(".release button"))`)
}

// awaitReactionTime lets the time pass in which the page takes a click as meant for what it showed before.
func (b *tab) awaitReactionTime() {
	b.t.Helper()
	b.do(`performance.now = ((now) => () => now() + 1000)(performance.now.bind(performance))`)
}

// killJobs makes 50 jobs of the group "doomed" die per second, until the test ends. It reports each job that runs again.
func killJobs(w *consoletest.Work) (retried <-chan string) {
	ctx, stop := context.WithCancel(w.T.Context())
	var running sync.WaitGroup
	w.T.Cleanup(func() { stop(); running.Wait() })
	if err := w.Client.CreateTopicWith(ctx, "doomed", client.TopicOptions{Queues: 4}); err != nil {
		w.T.Fatal(err)
	}
	check := func(err error) {
		if err != nil && ctx.Err() == nil {
			w.T.Error(err)
		}
	}
	running.Go(func() {
		producer := w.Client.Producer(client.ProducerOptions{})
		for began, numSent := time.Now(), 0; ctx.Err() == nil; numSent++ {
			time.Sleep(time.Until(began.Add(time.Duration(numSent) * 20 * time.Millisecond)))
			_, err := producer.Send(ctx, &client.Message{Topic: "doomed", Key: fmt.Sprint("order-", numSent), Body: []byte("{}")})
			check(err)
		}
	})
	session, err := w.Client.Register(ctx, "doomed", client.RegisterOptions{Create: true})
	if err != nil {
		w.T.Fatal(err)
	}
	ranAgain := make(chan string, 1000)
	running.Go(func() {
		for hasDied := map[client.MessageID]bool{}; ; {
			batch, err := session.Pop(ctx, client.PopOptions{Topic: "doomed", Max: 32, Await: time.Second})
			if check(err); err != nil {
				return
			}
			for _, d := range batch.Deliveries {
				if hasDied[d.ID] {
					_, err = session.Ack(ctx, d)
					ranAgain <- d.ID.String()
				} else {
					hasDied[d.ID] = true
					err = session.Reject(ctx, d, "declined"+strings.Repeat(" again", len(hasDied)%20))
				}
				check(err)
			}
		}
	})
	return ranAgain
}

func TestRetryRunsTheJobUnderThePointerWhileJobsDie(t *testing.T) {
	const clicksPerList = 5
	w, random := startWork(t), testsize.Rand(t)
	b := openTab(t, w.URL)
	retried := killJobs(w)
	b.resize(1341, 700)
	b.do(`window.setTimeout = ((real) => (f, ms) => real(f, ms / 20))(setTimeout)`) // a refresh every 250 ms
	b.open("failed?group=doomed&each=1&sort=died&down=1")
	const buttons = `document.querySelectorAll("tr:not(.gone) td.actions button:first-child")`
	b.until(buttons + ".length > 20")
	b.point("td")
	for i := range testsize.Choose(5, 5, 100) {
		if i > 0 && i%clicksPerList == 0 {
			b.do(`window.first = document.querySelector("tbody tr")`)
			b.release()
			b.until(`!window.first.isConnected`)
		}
		b.awaitReactionTime()
		aim := eval[struct {
			X, Y float64
			ID   string
		}](b, fmt.Sprintf(`((button) => {
			button.scrollIntoView({ block: "center" });
			const box = button.getBoundingClientRect();
			return { X: box.x + box.width / 2, Y: box.y + box.height / 2, ID: button.closest("tr").querySelector("code").textContent };
		})(((all) => all[Math.floor(%f * all.length)])(%s))`, random.Float64(), buttons))
		b.run(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, aim.X, aim.Y))
		time.Sleep(time.Duration(random.Int64N(int64(700 * time.Millisecond)))) // the random moment
		for _, event := range []input.DispatchMouseEventType{input.DispatchMouseEventTypeMousePressed, input.DispatchMouseEventTypeMouseReleased} {
			b.run(chromedp.MouseEvent(event, aim.X, aim.Y, chromedp.ButtonLeft, chromedp.ClickCount(1)))
			time.Sleep(time.Duration(random.Int64N(int64(100 * time.Millisecond))))
		}
		select {
		case id := <-retried:
			if id != aim.ID {
				t.Fatalf("click %d has run %s, but %s was under the pointer", i, id, aim.ID)
			}
		case <-time.After(consoletest.Patience):
			t.Fatalf("click %d has run no job: %s", i, eval[string](b, "notice.innerText"))
		}
		b.shows("retried 1 message of doomed: " + aim.ID)
		b.until(fmt.Sprintf(`document.querySelector("tr.gone[data-id='%s']")`, aim.ID))
	}
}

func TestNewRowsWaitBehindAButton(t *testing.T) {
	for name, use := range map[string]func(*tab){
		"pointer": func(b *tab) { b.point("td.actions button") },
		"focus":   func(b *tab) { b.do(`document.querySelector("td.actions button").focus()`) },
	} {
		t.Run(name, func(t *testing.T) {
			w := startWork(t)
			b := openTab(t, w.URL)
			b.resize(1341, 700)
			b.show("failed?group=cards&each=1&sort=died&down=1")
			use(b)
			before := b.boxes()
			reject(w, slices.Repeat([]string{strings.Repeat("a long error ", 15)}, 12)...)
			if _, err := w.Client.DropDead(t.Context(), "cards", client.DeadQuery{ID: w.Failed[1]}, client.DeadOptions{}); err != nil {
				t.Fatal(err)
			}
			b.refresh()
			if after := b.boxes(); after != before {
				t.Fatalf("the rows have moved from\n%s\nto\n%s", before, after)
			}
			b.press("#content", "12 new, 1 gone")
			b.until(`document.querySelectorAll("tbody tr").length === 14 && !document.querySelector(".release, .gone")`)
			b.until(`document.activeElement.matches(".list")`)
		})
	}
}

// An action on a filtered list adds a parameter to the address.
func TestRowsOfAFilteredListStayAfterAnAction(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.resize(1341, 700)
	b.show("failed?group=cards&each=1&q=topic:payments")
	click := b.point("td.actions button")
	before := b.boxes()
	reject(w, "declined", "declined")
	click(1)
	b.shows("retried 1 message")
	b.refresh()
	if after := b.boxes(); after != before {
		t.Fatalf("the rows have moved from\n%s\nto\n%s", before, after)
	}
	b.shows("2 new, 1 gone")
}

func TestNewColumnsWaitBehindAButton(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	takeJobs(w, "stock", ordered, numberedJobs(1))
	b.show("")
	b.point("tbody td")
	send(w, client.Message{Topic: "stock", OrderKey: "job-0"})
	session, err := w.Client.Register(t.Context(), "stock", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := session.Pop(t.Context(), client.PopOptions{Topic: "stock", Max: 1}); err != nil { // finds the job blocked
		t.Fatal(err)
	}
	b.refresh()
	b.press("#content", "new columns")
	b.until(`document.querySelector("th[data-title=blocked]")`)
}

func TestMatchesThatWaitAreShownWithoutAnotherSearch(t *testing.T) {
	w := startWork(t)
	var numSearches atomic.Int64
	proceed := make(chan struct{})
	pages := http.NewServeMux()
	pages.Handle("/", &between{console: w.URL})
	pages.HandleFunc("/api/search", func(out http.ResponseWriter, r *http.Request) {
		numSearches.Add(1)
		out.Header().Set("Content-Type", "application/jsonl")
		const part = `{"rows": [{"id": %q, "topic": "payments", "state": "delayed"}], "topics": [], "gaps": [], "done": %t}` + "\n"
		fmt.Fprintf(out, part, w.Failed[0], false)
		out.(http.Flusher).Flush()
		select {
		case <-proceed:
			fmt.Fprintf(out, part, w.Failed[1], true)
		case <-r.Context().Done():
		}
	})
	web := httptest.NewServer(pages)
	t.Cleanup(web.Close)
	b := openTab(t, web.URL)
	b.open("search?text=x")
	b.shows(w.Failed[0].String())
	b.point("tbody td")
	proceed <- struct{}{}
	b.until(`!document.getElementById("progress")`)
	b.press("#content", "1 new")
	b.until(`!document.querySelector(".release")`)
	if rows := b.column("message"); len(rows) != 2 || numSearches.Load() != 1 {
		t.Errorf("after %d searches, the page has the rows %q; want 2 rows of one search", numSearches.Load(), rows)
	}
}

func TestRowsStayWhenThePageAboveThemChanges(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.resize(1341, 1200)
	b.show("")
	b.point("tbody td")
	before := b.boxes()
	send(w, client.Message{Topic: "forgotten"})
	b.refresh()
	b.shows("Unread topics")
	if after := b.boxes(); after != before {
		t.Errorf("a new finding has moved the rows from %s to %s", before, after)
	}

	b.show("topics")
	b.show("")
	b.point("tbody td")
	before = b.boxes()
	if _, err := w.Client.Subscribe(t.Context(), "cards", "forgotten", client.SubscribeOptions{}); err != nil {
		t.Fatal(err)
	}
	b.refresh()
	b.until(`!document.body.innerText.includes("Unread topics")`)
	if after := b.boxes(); after != before {
		t.Errorf("the end of a finding has moved the rows from %s to %s", before, after)
	}
}

func TestTableStaysWhenItsPageLeavesItOut(t *testing.T) {
	w := startWork(t)
	w.RunShop()
	b := openTab(t, w.URL)
	b.resize(1341, 1200)
	b.show("tasks?group=tasks&task=shop.charge")
	b.point("td.actions button")
	before := b.boxes()
	_, err := w.Client.DropDead(t.Context(), "tasks", client.DeadQuery{Tag: "shop.charge"}, client.DeadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	b.refresh()
	b.shows("1 gone")
	if after := b.boxes(); after != before {
		t.Errorf("the rows have moved from %s to %s", before, after)
	}
}

func TestRepeatedClickActsOnce(t *testing.T) {
	w := startWork(t)
	s, b := openBetween(t, w, nil)
	b.resize(1280, 800)
	b.show("failed?group=cards&each=1")
	click := b.point("td.actions button")
	click(1)
	click(2)
	b.shows("1 gone")
	b.awaitReactionTime()
	click(1)
	b.refresh()
	if n := s.posts.Load(); n != 1 {
		t.Errorf("%d actions were sent, want 1", n)
	}
}

// A finger, or a pointer that is on its way to a row, cannot hold the rows.
func TestClickOnARowThatHasJustMovedIsIgnored(t *testing.T) {
	w := startWork(t)
	s, b := openBetween(t, w, nil)
	b.resize(1280, 800)
	b.show("failed?group=cards&each=1&sort=died&down=1")
	click := b.point("td.actions button")
	b.point("header .name")
	b.do(`performance.now = ((now) => () => now)(performance.now())`)
	reject(w, "no such account")
	b.refresh()
	click(1)
	b.shows("Nothing was done")
	if n := s.posts.Load(); n != 0 {
		t.Errorf("%d actions were sent, want none", n)
	}
}

func TestQuestionsAndNoticesNameTheirJob(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	for _, x := range []struct {
		address, button, answer string // answer is empty if there is no question
		job                     client.MessageID
	}{
		{"failed?each=1&q=id:" + w.Failed[0].String(), "Retry", "", w.Failed[0]},
		{"failed?each=1&q=id:" + w.Failed[1].String(), "Drop", "Drop", w.Failed[1]},
		{"leases", "+ 10 min", "", w.Leased.ID}, {"leases", "Release", "Release", w.Leased.ID},
		{"delayed", "Recall", "Recall", w.Later.ID},
		{"message?id=" + w.Sent[4].String(), "Cancel", "Cancel it", w.Sent[4]},
	} {
		b.show("topics")
		b.show(x.address)
		b.press("#content", x.button)
		var texts []string
		if x.answer != "" {
			b.until("dialog.open")
			texts = append(texts, eval[string](b, "question.innerText"))
			b.press("dialog", x.answer)
		}
		b.until(`notice.innerText && !notice.innerText.startsWith("waiting")`)
		for _, text := range append(texts, eval[string](b, "notice.innerText")) {
			if !strings.Contains(text, x.job.String()) {
				t.Errorf("%s: %q does not name %s", x.button, text, x.job)
			}
		}
	}
}
