package browsertest

import (
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func TestOverviewShowsRetryingJobsAndUnreadTopics(t *testing.T) {
	w := startWork(t)
	slow := protocol.GroupRules{BackOffMinMs: 3_600_000, BackOffMaxMs: 3_600_000}
	if err := plumbing.UpdateGroup(t.Context(), w.Client, "cards", slow); err != nil {
		t.Fatal(err)
	}
	if err := w.Holder.Fail(t.Context(), w.Leased, "no route"); err != nil {
		t.Fatal(err)
	}
	if err := w.Client.CreateTopicWith(t.Context(), "invoices", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Client.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "invoices"}); err != nil {
		t.Fatal(err)
	}
	if row := w.Rows("groups", nil)[0]; row["retrying"] != "1" || row["failed_attempts"] != "4" {
		t.Errorf("group row: %v", row)
	}
	for _, row := range w.Rows("topics", nil) {
		if row["unread"] != (row["topic"] == "invoices") {
			t.Errorf("topic row: %v", row)
		}
	}
	b := openTab(t, w.URL)
	b.open("")
	b.shows("Unread topics\ninvoices (1)")
	b.until(`[...document.querySelectorAll(".figure")].some((f) => f.textContent === "1retrying" && f.querySelector(".warn"))`)
	b.until(`[...document.querySelectorAll(".figure")].some((f) => f.textContent === "< 0.1failed attempts/s" && f.querySelector(".bad"))`)
}
