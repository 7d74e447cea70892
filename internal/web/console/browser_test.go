package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// browser starts with the first test that needs it. All tests share it.
var browser struct {
	start     sync.Once
	*chromium // nil: there is none
	err       error
}

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	code := m.Run()
	if browser.chromium != nil {
		browser.stop()
	}
	os.Exit(code)
}

func startBrowser() {
	if path := findChromium(); path != "" && !testsize.Short() { // what runs there is no Go
		browser.chromium, browser.err = startChromium(path)
	}
}

// tab is a page in a real browser.
type tab struct {
	t       *testing.T
	session string

	virtualTimePassed chan struct{}
}

// openTab opens the console at url. Any error that the page reports fails the test.
func openTab(t *testing.T, url string) *tab {
	t.Helper()
	browser.start.Do(startBrowser)
	if browser.err != nil {
		t.Fatal(browser.err)
	}
	if browser.chromium == nil {
		t.Skip("there is no Chromium, or the tests are short")
	}
	b := &tab{t: t, virtualTimePassed: make(chan struct{}, 1)}
	var ids struct{ BrowserContextID, TargetID, SessionID string }
	b.call("Target.createBrowserContext", nil, &ids) // so that tabs share no cookies
	b.call("Target.createTarget", object{"url": "about:blank", "browserContextId": ids.BrowserContextID}, &ids)
	b.call("Target.attachToTarget", object{"targetId": ids.TargetID, "flatten": true}, &ids)
	b.session = ids.SessionID
	browser.listeners.Store(b.session, b.onEvent)
	t.Cleanup(func() {
		browser.listeners.Delete(b.session)
		if err := browser.call("", "Target.disposeBrowserContext", object{"browserContextId": ids.BrowserContextID}, nil); err != nil {
			t.Error(err)
		}
	})
	b.call("Runtime.enable", nil, nil)
	b.call("Security.setIgnoreCertificateErrors", object{"ignore": true}, nil) // tests make their own
	var navigation struct{ ErrorText string }
	b.call("Page.navigate", object{"url": url}, &navigation)
	if navigation.ErrorText != "" {
		t.Fatalf("%s: %s", url, navigation.ErrorText)
	}
	b.until(`location.href !== "about:blank" && document.readyState === "complete" && document.title !== "leasemq"`)
	b.do(`addEventListener("securitypolicyviolation", (e) => { throw new Error("the policy forbids " + e.blockedURI + " " + e.sample); })`)
	return b
}

func (b *tab) onEvent(event devtoolsMessage) {
	switch event.Method {
	case "Runtime.exceptionThrown":
		b.t.Errorf("the page failed: %s", event.Params)
	case "Emulation.virtualTimeBudgetExpired":
		b.virtualTimePassed <- struct{}{}
	}
}

// call sends a command to the tab. The result may be nil.
func (b *tab) call(method string, params object, result any) {
	b.t.Helper()
	if err := browser.call(b.session, method, params, result); err != nil {
		b.t.Fatal(err)
	}
}

func (b *tab) resize(width, height int64) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", object{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// open goes to a page of the console.
func (b *tab) open(address string) {
	b.t.Helper()
	b.do(fmt.Sprintf("location.hash = %q", "#/"+address))
}

// evaluate runs a script in the page with the options of Runtime.evaluate, and stores its value unless value is nil.
func (b *tab) evaluate(options object, value any) error {
	var answer struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails json.RawMessage
	}
	options["returnByValue"] = value != nil
	if err := browser.call(b.session, "Runtime.evaluate", options, &answer); err != nil {
		return err
	}
	if answer.ExceptionDetails != nil {
		return fmt.Errorf("the script failed: %s", answer.ExceptionDetails)
	}
	if value == nil {
		return nil
	}
	return json.Unmarshal(answer.Result.Value, value)
}

// eval gives the value of an expression in the page.
func eval[T any](b *tab, expression string) T {
	b.t.Helper()
	var value T
	if err := b.evaluate(object{"expression": expression}, &value); err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
	return value
}

// do runs a statement in the page.
func (b *tab) do(statement string) {
	b.t.Helper()
	if err := b.evaluate(object{"expression": statement}, nil); err != nil {
		b.t.Fatalf("%s: %v", statement, err)
	}
}

// until waits until an expression is true in the page. The page may be loaded again meanwhile: the browser then refuses
// what it was asked about the old one.
func (b *tab) until(expression string) {
	b.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		var isTrue bool
		err := b.evaluate(object{"expression": "!!(" + expression + ")"}, &isTrue)
		var refused *refusedCommand
		if err != nil && !errors.As(err, &refused) {
			b.t.Fatalf("%s: %v", expression, err)
		}
		if isTrue {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("it did not become true: %s (%v)\n%s", expression, err, eval[string](b, "document.body.innerText"))
		}
	}
}

// shows waits until the page shows a text.
func (b *tab) shows(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.body?.innerText.includes(%q)", text))
}

// press presses, without a mouse, the first button with the given text inside the node that the selector within
// matches.
func (b *tab) press(within, text string) {
	b.t.Helper()
	button := fmt.Sprintf("[...document.querySelectorAll(%q)].find((b) => b.textContent.trim() === %q)", within+" button", text)
	b.until(button)
	b.do(button + ".focus()")
	b.keys("\r")
}

const escapeKey = "\x1b"

// keys types text, in which "\r", "\t" and escapeKey press Enter, Tab and Escape.
func (b *tab) keys(keys string) {
	b.t.Helper()
	for _, r := range keys {
		event := object{"key": string(r), "text": string(r)}
		if name, ok := map[string]string{"\r": "Enter", "\t": "Tab", escapeKey: "Escape"}[string(r)]; ok {
			event["key"], event["windowsVirtualKeyCode"] = name, r
		}
		for _, event["type"] = range []string{"keyDown", "keyUp"} {
			b.call("Input.dispatchKeyEvent", event, nil)
		}
	}
}

// TestPages has a browser show each page, and reads what it has made of it.
func TestPages(t *testing.T) {
	w := startWork(t)
	w.act("pause", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.act("resume", url.Values{"group": {"cards"}}, http.StatusOK, nil)
	w.leased.Progress("page 7 of 12")
	b := openTab(t, w.url)
	w.awaitNote("page 7 of 12")
	for _, x := range []struct {
		address string
		want    []string
	}{
		{"", []string{"Overview", "cards", "payments"}},
		{"group?group=cards", []string{"Group cards", "Pause", "Reset position", "worker", "session timeout", "group pause", "console, browser at 127.0.0.1"}},
		{"failed?group=cards", []string{"Dead letters: 3 messages of cards", hostile, "no such account"}},
		{"failed?group=cards&each=1", []string{w.failed[0].String(), w.failed[2].String()}},
		{"leases?group=cards", []string{w.leased.ID.String(), "worker", "page 7 of 12"}},
		{"message?id=" + w.leased.ID.String(), []string{"leased to worker", "page 7 of 12"}},
		{"consumers?group=cards", []string{"Consumers of cards", "worker"}},
		{"delayed", []string{"Delayed: 1 message of payments", "later"}},
		{"ready", []string{"Ready: 1 message of payments for cards", w.sent[4].String()}},
		{"actions", []string{"group resume", "group pause", "test"}},
		{"topics", []string{"ever sent", "payments"}},
		{"topics?topic=payments", []string{w.leased.ID.String(), "order"}},
		{"message?id=" + w.failed[2].String(), []string{"payments, queue 0, offset 2", "no such account", hostile}},
		{"message?id=" + w.later.ID.String(), []string{"delayed", "Reschedule"}},
	} {
		b.open(x.address)
		for _, text := range x.want {
			b.shows(text)
		}
		page, title := eval[string](b, "document.documentElement.outerHTML"), eval[string](b, "document.title")
		if strings.Contains(page, "[object") || strings.Contains(page, "<img") || title == "run" {
			t.Errorf("%q: %s", x.address, page)
		}
	}
}

// A group can be reset from its page, which first shows the effect.
func TestResetOfAGroup(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	b.open("group?group=cards")
	b.press("#actions", "Reset position")
	b.press("dialog", "Preview")
	b.shows("come again: 0; skipped: 2; taken from consumers: 1")
	b.press("dialog", "Reset it")
	b.shows("cards was reset to latest")
	b.shows("group reset")
	b.open("ready?group=cards")
	b.shows("no new message is ready")
}

// The browser reports the closing of a dialog later, so a fast broker can let the next question open first.
func TestQuestionOutlastsTheClosingOfThePreviousOne(t *testing.T) {
	b := openTab(t, startWork(t).url)
	b.do(`void import("./ask.js").then(({ confirmed }) => {
		dialog.addEventListener("close", () => { window.reported = true; });
		confirmed("First?", "Yes");
		dialog.close();
		confirmed("Second?", "Yes").then((answer) => { window.answer = String(answer); });
	})`)
	b.until("window.reported")
	b.press("dialog", "Yes")
	b.until("window.answer")
	if got := eval[string](b, "window.answer"); got != "true" {
		t.Errorf("the answer is %s, want true", got)
	}
}

// A cancelled message is not listed as ready, and its page says who cancelled it.
func TestCancelledMessage(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.url)
	b.open("message?id=" + w.sent[4].String())
	b.press("#content", "Cancel")
	b.press("dialog", "Cancel it")
	b.shows("message cancel")
	b.shows("console, browser at 127.0.0.1")
	b.open("ready?group=cards")
	b.shows("no new message is ready")
}
