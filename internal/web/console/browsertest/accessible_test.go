package browsertest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp/kb"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// someOf returns the addresses of a representative set of pages.
func someOf(w *consoletest.Work) []string {
	return []string{
		"", "group?group=cards", "failed?group=cards", "failed?group=cards&each=1", "leases?group=cards", "consumers?group=cards", "delayed", "topics",
		"schedules", "actions", "message?id=" + w.Failed[0].String(), "search?text=order",
	}
}

// faint lists texts whose contrast is below what WCAG AA asks for.
const faint = `(() => {
	const parts = (color) => color.match(/[\d.]+/g).map(Number);
	const light = (color) => parts(color).slice(0, 3).map((c) => (c /= 255) <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)
		.reduce((sum, c, i) => sum + c * [0.2126, 0.7152, 0.0722][i], 0);
	const behind = (node) => { const c = getComputedStyle(node).backgroundColor; return (parts(c)[3] ?? 1) || !node.parentElement ? c : behind(node.parentElement); };
	return [...document.querySelectorAll("body *")].filter((node) => node.checkVisibility() && [...node.childNodes].some((n) => n.nodeType === 3 && n.data.trim())).flatMap((node) => {
		const style = getComputedStyle(node), [a, b] = [light(style.color), light(behind(node))].sort((a, b) => b - a);
		const ratio = (a + 0.05) / (b + 0.05), large = parseFloat(style.fontSize) >= 24;
		return ratio < (large ? 3 : 4.5) ? [node.textContent + ": " + ratio.toFixed(1)] : [];
	});
})()`

func TestContrast(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	for _, address := range someOf(w) {
		b.show(address)
		for _, scheme := range []string{"light", "dark"} {
			features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}
			call(b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features})
			if texts := eval[[]string](b, faint); len(texts) > 0 {
				t.Errorf("%q, %s: %q", address, scheme, texts)
			}
		}
	}
}

// A small screen needs no horizontal scrolling, however long the texts are.
func TestSmallScreen(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.resize(390, 800)
	for _, address := range someOf(w) {
		b.show(address)
		if wide := eval[float64](b, "document.documentElement.scrollWidth"); wide > 390 {
			t.Errorf("%q is %g pixels wide", address, wide)
		}
	}
}

// The buttons of a row are visible, however wide the row is.
func TestButtonsAreInSight(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	for _, address := range []string{"leases?group=cards", "consumers?group=cards", "failed?group=cards&each=1"} {
		b.show(address)
		for _, width := range []int64{700, 1000, 1400} {
			b.resize(width, 800)
			hidden := eval[[]string](b, `[...document.querySelectorAll("td.actions button")].filter((x) =>
				x.getBoundingClientRect().right > x.closest(".scroll").getBoundingClientRect().right).map((x) => x.textContent)`)
			if len(hidden) > 0 {
				t.Errorf("%q, %d pixels wide: %q can't be seen", address, width, hidden)
			}
		}
	}
}

func TestKeyboardOnly(t *testing.T) {
	w := startWork(t)
	b := openTab(t, w.URL)
	b.show("leases?group=cards")
	b.do("document.activeElement.blur()")
	focused := func() string {
		return eval[string](b, `(() => { const node = document.activeElement; return node.ariaLabel || node.id || node.textContent.trim().split("\n")[0]; })()`)
	}
	// tab presses Tab until a text has the focus, which can be seen at each step.
	tab := func(text string) (order []string) {
		t.Helper()
		for range 50 {
			b.keys("\t")
			order = append(order, focused())
			if eval[bool](b, `document.activeElement !== document.body && getComputedStyle(document.activeElement).outlineStyle === "none"`) {
				t.Errorf("the focus on %s can't be seen", order[len(order)-1])
			}
			if order[len(order)-1] == text {
				return order
			}
		}
		t.Fatalf("%s does not get the focus: %q", text, order)
		return nil
	}
	b.do(`document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "/", bubbles: true }))`) // b.keys would write it, too
	if got := focused(); got != "filter" {
		t.Errorf("/ goes to %s", got)
	}
	order := tab("Release")
	if want := []string{"group", w.Leased.ID.String(), "+ 10 min", "Release"}; !isOrder(order, want) {
		t.Errorf("the focus went to %q; want %q in this order", order, want)
	}

	b.keys("\r")
	b.until("dialog.open")
	if got := focused(); got != "Back" {
		t.Errorf("a question begins at %s", got)
	}
	for range 5 {
		b.keys("\t")
		if eval[bool](b, "document.activeElement !== document.body && !dialog.contains(document.activeElement)") {
			t.Errorf("the focus has left the question to %s", focused())
		}
	}
	b.keys(kb.Escape)
	b.until("!dialog.open")
	if got := focused(); got != "Release" {
		t.Errorf("after the question the focus is on %s", got)
	}
	b.do(`window.old = document.activeElement`)
	b.keys("r") // renders the page again
	b.until("!window.old.isConnected")
	if got := focused(); got != "Release" {
		t.Errorf("after a refresh the focus is on %s", got)
	}
}

// isOrder reports whether some is a subsequence of all.
func isOrder(all, some []string) bool {
	for _, text := range some {
		i := slices.Index(all, text)
		if i < 0 {
			return false
		}
		all = all[i+1:]
	}
	return true
}

// show goes to a page and waits until it is there.
func (b *tab) show(address string) {
	b.t.Helper()
	// This is one task of the browser, so that a refresh of the previous page cannot fill the title again.
	b.do(fmt.Sprintf(`document.getElementById("refresh").value = "0"; document.getElementById("title").replaceChildren();
		if (location.hash === %q) dispatchEvent(new Event("renew"));
		else { history.pushState(null, "", %[1]q); dispatchEvent(new Event("hashchange")); }`, "#/"+address))
	b.until(`document.getElementById("title").textContent`)
	if notice := eval[string](b, `document.getElementById("notice").textContent`); notice != "" {
		b.t.Errorf("%s: %s", address, strings.TrimSpace(notice))
	}
}
