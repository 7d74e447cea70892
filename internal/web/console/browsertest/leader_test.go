package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

// The page's own refresh is off, so only the poll for a leader can change it.
func TestPageMarksOldDataWithoutALeader(t *testing.T) {
	s := serve(t, t.TempDir(), "")
	t.Cleanup(s.Stop)
	missing := consoletest.WatchLeader(s.Console)
	b := openTab(t, s.Web.URL)
	b.do(`document.getElementById("refresh").value = "0"`)
	b.open("topics")
	b.until(`document.title.startsWith("Topics")`)

	missing.Store(true)
	b.shows("the cluster has no leader; what you see may be old (as of ")
	b.until(`getComputedStyle(document.getElementById("content")).opacity < 1`)

	c, err := s.Dial(t.Context(), "test", "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.CreateTopicWith(t.Context(), "invoices", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	missing.Store(false)
	b.shows("invoices")
	b.until(`!document.getElementById("stale").textContent && !document.querySelector("main.old")`)
}

func TestLoginEndsWithTheLeader(t *testing.T) {
	w := startWork(t)
	w.AddUsers()
	missing := consoletest.WatchLeader(w.Console)
	b := openTab(t, w.URL)
	b.logIn("ada", "s3cret")
	b.open("failed?group=cards")
	b.press("td", "Drop")
	b.shows("Drop 2 messages?")

	missing.Store(true)
	b.press("dialog", "Drop")
	b.until(`notice.textContent.includes("no leader") && document.querySelector("main.old")`)
	missing.Store(false)
	b.logIn("ada", "s3cret")
	b.shows("Dead letters: 3 messages of cards")
}
