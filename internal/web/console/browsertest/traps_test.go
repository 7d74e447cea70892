package browsertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/heapprofiler"
	"github.com/chromedp/cdproto/memory"
	jsruntime "github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// These tests guard against bugs that the web consoles of other job queues have had.

// listOf returns a list as the API sends it.
func listOf(rows ...object) object {
	return object{"rows": append([]object{}, rows...), "found": len(rows), "fields": []string{}}
}

// overviewOf returns the API's answer for a broker with the given metrics and no group.
func overviewOf(figures map[string]string) object {
	return object{"list": listOf(), "figures": figures, "oldest": object{"group": "", "topic": "", "age_s": 0}}
}

// between is a proxy between the browser and the console. It answers some requests itself, and counts all of them.
type between struct {
	console string
	answers map[string]any // by path, as in topics
	asked   atomic.Int64
	updated atomic.Bool // the page is another one
	down    atomic.Bool // the API answers as a proxy does without its server
	hangs   atomic.Bool // the API does not answer
	posts   atomic.Int64
	slow    sync.RWMutex // actions wait while it is locked
}

func (s *between) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path, question := strings.CutPrefix(r.URL.Path, "/api/")
	if question {
		s.asked.Add(1)
	}
	if r.Method == http.MethodPost {
		s.posts.Add(1)
		s.slow.RLock()
		defer s.slow.RUnlock()
	}
	if question && s.down.Load() {
		http.Error(w, "Bad Gateway", http.StatusBadGateway)
		return
	}
	if question && s.hangs.Load() {
		_, _ = io.Copy(io.Discard, r.Body) // until then, the server would not notice that the browser has left
		<-r.Context().Done()
		return
	}
	if answer, own := s.answers[path]; own {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(answer)
		return
	}
	to, err := url.Parse(s.console)
	if err != nil {
		panic(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.ModifyResponse = func(r *http.Response) error {
		if s.updated.Load() {
			r.Header.Set("X-Leasemq-Page", "another")
		}
		return nil
	}
	proxy.ServeHTTP(w, r)
}

func openBetween(t *testing.T, w *consoletest.Work, answers map[string]any) (*between, *tab) {
	t.Helper()
	s := &between{console: w.URL, answers: answers}
	web := httptest.NewServer(s)
	t.Cleanup(web.Close)
	return s, openTab(t, web.URL)
}

func TestBigNumbersAreNotRounded(t *testing.T) {
	row := object{"topic": "big", "queues": 1, "stored": "18446744073709551615", "sent": "9007199254740993", "dropped": "0"}
	_, b := openBetween(t, startWork(t), map[string]any{"topics": object{"list": listOf(row)}})
	b.open("topics")
	b.until(`document.body.innerText.replaceAll("\u202f", "").includes("18446744073709551615")`)
	b.until(`document.body.innerText.replaceAll("\u202f", "").includes("9007199254740993")`)
}

// The clock of the machine with the browser may be wrong, and that of the broker may have been put back.
func TestNoTimeIsNegative(t *testing.T) {
	row := object{"id": "x", "topic": "", "queue": 0, "offset": "0", "sent": time.Now().Add(time.Hour).UTC(), "key": "", "tag": ""}
	answer := map[string]any{"unreadable": "0", "list": listOf(row), "unique": []any{}}
	w := startWork(t)
	_, b := openBetween(t, w, map[string]any{"stored": answer})
	b.open("topics?topic=payments")
	b.until(`[...document.querySelectorAll("td time")].some((time) => time.textContent === "0 ms ago")`)

	b = openTab(t, w.URL)
	b.do("Date.now = ((now) => () => now() + 3 * 3600 * 1000)(Date.now)")
	b.open("topics?topic=payments")
	b.shows("s ago")
	if text := eval[string](b, "document.body.innerText"); strings.Contains(text, "h ago") || strings.Contains(text, "min ago") {
		t.Errorf("a clock that is 3 h ahead makes messages old: %s", text)
	}
}

// Browsers have navigator.clipboard only over HTTPS and on the machine itself.
func TestBodyIsCopiedWithoutClipboardInterface(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.do(`Object.defineProperty(navigator, "clipboard", { value: undefined }); addEventListener("copy", () => { window.copied = getSelection().toString(); })`)
	b.open("message?id=" + w.Failed[0].String())
	b.press("#content", "Copy")
	b.until(fmt.Sprintf("window.copied === %q", consoletest.Hostile))
	b.until(`document.getElementById("notice").textContent === "copied"`)
}

// Names of consumers and keys may have any character, and go into links and filters.
func TestNamesWithSpecialCharactersInLinks(t *testing.T) {
	const name = `a/b.c%2F ?x=1#y&"z"\` + consoletest.Hostile
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	s, err := w.Client.Register(ctx, "v1.2_x-y", client.RegisterOptions{Create: true, ConsumerID: name, ClientInfo: consoletest.Hostile})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "payments", Max: 1, Await: consoletest.Patience})
	if err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.open("consumers?group=v1.2_x-y")
	b.shows(name)
	b.do(`document.querySelector("td a").click()`)
	b.shows("Leases: v1.2_x-y holds 1 message")
	b.shows(batch.Deliveries[0].ID.String())
	b.do("window.old = true; location.reload()") // the address says all
	b.until("!window.old")
	b.shows(batch.Deliveries[0].ID.String())
	b.until(`document.title !== "run" && !document.querySelector("main img")`)

	// The dead letters of a group are a topic whose name begins with %.
	w.AwaitDeadCopies()
	b.open("failed?group=cards")
	b.open("topics")
	b.until(`[...document.querySelectorAll("td a")].some((a) => a.textContent.startsWith("%"))`)
	b.do(`[...document.querySelectorAll("td a")].find((a) => a.textContent.startsWith("%")).click()`)
	b.shows("Newest messages of %")
	b.until(`!document.getElementById("stale").textContent`)
}

// Invisible characters in a user's text are written out, and cannot reverse the text around them. A body stays
// unchanged, because users copy it from the page.
func TestUnseenCharactersAreWrittenOut(t *testing.T) {
	const name = "w\x1b[31m\u202egnp.exe\u0085 \u05e9\u05dc\u05d5\u05dd"
	w := startWork(t)
	ctx, cancel := context.WithTimeout(t.Context(), consoletest.Patience)
	defer cancel()
	if _, err := w.Client.Register(ctx, "cards", client.RegisterOptions{ConsumerID: name, ClientInfo: "a\x00b"}); err != nil {
		t.Fatal(err)
	}
	b := openTab(t, w.URL)
	b.open("consumers?group=cards")
	b.shows(`w\x1b[31m\u202egnp.exe\x85 ` + "\u05e9\u05dc\u05d5\u05dd")
	b.shows(`a\x00b`)

	body := map[string]any{"id": "x", "topic": "t", "sent": time.Now(), "state": "queued", "properties": map[string]string{}, "groups": []any{}, "actions": listOf(), "body": name, "bytes": len(name)}
	_, b = openBetween(t, w, map[string]any{"message": body})
	b.open("message?id=x")
	b.until(fmt.Sprintf(`document.querySelector("pre")?.textContent === %q`, name))
}

// The page warns when the broker refuses messages.
func TestFullDiskIsSeen(t *testing.T) {
	figures := map[string]string{"messages_sent": "1", "messages_acked": "1", "leases": "0", "dead_letters": "0", "delay_pending": "0", "disk_left": "0", "disk_reserve_short": "1"}
	answer := overviewOf(figures)
	w := startWork(t)
	_, b := openBetween(t, w, map[string]any{"groups": answer})
	b.shows("The disk is full: messages are refused until there is room.")
	b.until(`[...document.querySelectorAll(".figure")].some((f) => f.textContent === "fulldisk left" && f.querySelector(".bad"))`)

	var told struct{ Figures map[string]string }
	w.Ask("groups", nil, &told)
	if told.Figures["disk_reserve_short"] == "" {
		t.Errorf("the page is not told whether the disk is full: %v", told.Figures)
	}
}

// The page shows that the broker has suspended deliveries for a drain, and for how long.
func TestDrainIsSeen(t *testing.T) {
	figures := map[string]string{"messages_sent": "1", "messages_acked": "1", "leases": "0", "dead_letters": "0", "delay_pending": "0", "disk_left": "1", "drain_left_ms": "240000"}
	answer := overviewOf(figures)
	w := startWork(t)
	_, b := openBetween(t, w, map[string]any{"groups": answer})
	b.shows("The broker is draining and delivers no messages. Deliveries resume in 4 min.")

	var told struct{ Figures map[string]string }
	w.Ask("groups", nil, &told)
	if told.Figures["drain_left_ms"] != "0" {
		t.Errorf("the page is not told whether the broker is drained: %v", told.Figures)
	}
}

func TestStandbyThatIsBehindIsSeen(t *testing.T) {
	figures := map[string]string{
		"messages_sent": "1", "messages_acked": "1", "leases": "0", "dead_letters": "0", "delay_pending": "0", "disk_left": "1",
		"standbys": "1", "standbys_current": "0", "standby_lag_ms": "42000", "standby_lag_bytes": "3145728",
	}
	answer := overviewOf(figures)
	_, b := openBetween(t, startWork(t), map[string]any{"groups": answer})
	b.shows("A standby is 42 s and 3.0 MiB behind.")
	b.shows("standby lag")
}

func TestHiddenTabAsksForNothing(t *testing.T) {
	s, b := openBetween(t, startWork(t), nil)
	b.shows("cards")
	// pass has the clock of the page go on by a minute, and tells how often it has asked.
	pass := func() int64 {
		t.Helper()
		asked := s.asked.Load()
		ctx, cancel := context.WithTimeout(b.ctx, consoletest.Patience)
		defer cancel()
		expired := chromedp.Events(ctx, emulation.VirtualTimeBudgetExpired)
		call(b, emulation.SetVirtualTimePolicy, emulation.SetVirtualTimePolicyParams{
			Policy: emulation.VirtualTimePolicyPauseIfNetworkFetchesPending, Budget: new(60_000.0),
		})
		for _, err := range expired {
			if err != nil {
				t.Fatalf("the page's clock does not advance: %v", err)
			}
			break
		}
		return s.asked.Load() - asked
	}
	if n := pass(); n < 5 {
		t.Errorf("a tab that is seen asked %d times in a minute", n)
	}
	b.do(`Object.defineProperty(document, "hidden", { value: true, configurable: true }); document.dispatchEvent(new Event("visibilitychange"))`)
	pass() // what was asked before is answered
	if n := pass(); n != 0 {
		t.Errorf("a hidden tab asked %d times in a minute", n)
	}
	b.do(`Object.defineProperty(document, "hidden", { value: false }); document.dispatchEvent(new Event("visibilitychange"))`)
	if n := pass(); n < 5 {
		t.Errorf("a tab that is seen again asked %d times in a minute", n)
	}
}

func TestPolicyIsStrict(t *testing.T) {
	w := startWork(t)
	r, err := http.Get(w.URL)
	w.Read(r, err, http.StatusOK, nil)
	if policy := r.Header.Get("Content-Security-Policy"); strings.Contains(policy, "unsafe") || !strings.HasPrefix(policy, "default-src 'none'") {
		t.Errorf("the policy lets pages run what is written in them: %s", policy)
	}
	b := openTab(t, w.URL)
	b.do(`addEventListener("securitypolicyviolation", (e) => { e.stopImmediatePropagation(); window.refused = e.effectiveDirective; }, true)`)
	b.do(`document.body.insertAdjacentHTML("beforeend", "<p onclick='document.title = 1'>")`)
	b.until(`window.refused === "script-src-attr"`)
}

// A proxy may have the console at a path of its own, and names itself to the console.
func TestPageUnderASubPath(t *testing.T) {
	w := startWork(t)
	to, err := url.Parse(w.URL)
	if err != nil {
		t.Fatal(err)
	}
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(to) }} // with the console's own Host
	mux := http.NewServeMux()
	mux.Handle("/tools/queue/", http.StripPrefix("/tools/queue", proxy))
	web := httptest.NewServer(mux)
	defer web.Close()
	b := openTab(t, web.URL+"/tools/queue/")
	b.open("group?group=cards")
	b.press("#actions", "Pause")
	b.shows("cards is paused")
	b.press("#actions", "Resume")
	b.shows("cards is resumed")
}

// A tab that is open for a week makes neither the page nor the server grow.
func TestOpenTabTakesNoMemory(t *testing.T) {
	testsize.NeedLong(t, "it shows 160 pages")
	w := startWork(t)
	b := openTab(t, w.URL)
	b.do(`document.getElementById("refresh").value = "0"`)
	b.shows("cards")
	// The page is shown n times, with the others now and then.
	refresh := func(n int) (page memory.GetDOMCountersResult, heap float64, server uint64, goroutines int) {
		t.Helper()
		b.run(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(`(async () => {
			for (let i = 0; i < %d; i++) await new Promise((shown) => {
				new MutationObserver((_, observer) => { observer.disconnect(); shown(); }).observe(document.getElementById("title"), { childList: true });
				if (i %% 20) dispatchEvent(new Event("renew"));
				else location.hash = ["#/", "#/leases", "#/group?group=cards"][window.turn = ((window.turn ?? 0) + 1) %% 3];
			});
		})()`, n), chromedp.EvalAwaitPromise))
		call(b, heapprofiler.CollectGarbage, cdp.Empty{})
		page = call(b, memory.GetDOMCounters, cdp.Empty{})
		usage := call(b, jsruntime.GetHeapUsage, cdp.Empty{}) // performance.memory is rounded, and is updated only every 20 minutes
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return page, usage.UsedSize, m.HeapAlloc, runtime.NumGoroutine()
	}
	refresh(20)
	page, heap, server, goroutines := refresh(20)
	const more = 120 // 6 changes of the page: it ends on the same one
	page2, heap2, server2, goroutines2 := refresh(more)
	grows := func() bool {
		return page2.Nodes > page.Nodes+more/2 || page2.JsEventListeners > page.JsEventListeners+more/10 || heap2 > heap+more*3000
	}
	for i := 0; i < 50 && grows(); i++ { // what was shown before may be in use for a moment, but not for ever
		time.Sleep(20 * time.Millisecond)
		page2, heap2, server2, goroutines2 = refresh(0)
	}
	t.Logf("%+v to %+v, heap of the page %.0f to %.0f, of the server %d to %d", page, page2, heap, heap2, server, server2)
	if grows() {
		t.Error("the page grows")
	}
	if server2 > server+more*3000 || goroutines2 > goroutines+10 {
		t.Errorf("the server grows; %d goroutines, then %d", goroutines, goroutines2)
	}
}

// While the broker restarts, an open tab marks its data as stale, and then resumes by itself.
func TestOpenTabAndARestart(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.do(`document.getElementById("refresh").value = "2"; window.same = true; dispatchEvent(new Event("renew"))`)
	b.until(`document.querySelector("td a")`)
	b.do(`new MutationObserver(() => { window.negative ||= /-\d/.test(document.getElementById("top").innerText); }).observe(document.getElementById("top"), { childList: true })`)
	w.Stop()
	b.shows("the broker does not answer; what you see may be old")
	b.shows("cards")
	w.Served = serve(t, w.Dir, strings.TrimPrefix(w.URL, "http://"))
	b.until(`!document.querySelector("main.old") && !document.getElementById("stale").textContent`)
	b.open("leases?group=cards")
	b.shows(w.Leased.ID.String())
	b.press("td", "Release") // by a lease of before the restart
	b.press("dialog", "Release")
	b.shows("worker has lost the lease")
	if eval[bool](b, "window.negative") || !eval[bool](b, "window.same") {
		t.Error("the page shows a negative rate, or was loaded again")
	}
}

// After an upgrade of the broker, an open tab loads the new page at the same address.
func TestOpenTabAndAnUpdate(t *testing.T) {
	w := startWork(t)
	s, b := openBetween(t, w, nil)
	b.open("leases?group=cards")
	b.shows(w.Leased.ID.String())
	b.do("window.old = true")
	s.updated.Store(true)
	b.do(`dispatchEvent(new Event("renew"))`)
	b.until("!window.old")
	b.shows(w.Leased.ID.String())
}
