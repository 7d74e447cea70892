package console

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/leasemq/leasemq/internal/web/console/consoletest"
)

func TestFiltersUnderstandTheTermsOfTheSearch(t *testing.T) {
	w := startWork(t)
	order17 := w.RunShop().String()
	for _, x := range []struct {
		page, filter string
		want         int
	}{
		{"letters", "order_id:17", 1}, {"failed", "order_id=17", 1}, {"letters", "order_id:1", 0}, {"letters", order17, 1},
		{"letters", "task:charge", 2}, {"letters", "key:order-17", 1}, {"letters", `refus order_id:"17" died:<1h`, 1},
		{"letters", "order_id:17 died:>1h", 0}, {"letters", "order_id:17 error:other", 0}, {"letters", "order_id:17 task:refund", 0},
		{"leases", "order_id:20 leased:<1h", 1}, {"leases", "order_id:20 leased:>1h", 0}, {"leases", "order_id:17", 0},
		{"delayed", "order_id:23", 1}, {"delayed", "order_id:23 due:>2h", 0}, {"delayed", "order_id:17", 0},
		{"stored", "order_id:19", 1},
	} {
		if rows := w.Rows(x.page, url.Values{"group": {"tasks"}, "topic": {"tasks"}, "q": {x.filter}}); len(rows) != x.want {
			t.Errorf("%s: the filter %q selects %v, want %d rows", x.page, x.filter, rows, x.want)
		}
	}
	var dropped consoletest.ActAnswer
	if w.Act("drop", url.Values{"group": {"tasks"}, "q": {"order_id:170"}}, http.StatusOK, &dropped); dropped.Done != "0" {
		t.Errorf("%+v, although the request does not ask for a search", dropped)
	}
	if w.Act("drop", url.Values{"group": {"tasks"}, "q": {"order_id:170"}, "by": {"search"}}, http.StatusOK, &dropped); dropped.Done != "1" {
		t.Errorf("%+v, want one dropped job", dropped)
	}
	w.FailTasks("busy", []string{"shop.mail", "shop.charge"}, false)
	if w.Act("retry-cancel", url.Values{"group": {"busy"}, "q": {"task:mail"}, "by": {"search"}}, http.StatusOK, &dropped); dropped.Done != "1" {
		t.Errorf("%+v, want one cancelled job", dropped)
	}
}
