package console

import (
	"net/url"
	"slices"
	"testing"
)

func TestSearchFindsJobsByTaskArgumentAndUniqueKey(t *testing.T) {
	w := startWork(t)
	order17 := w.RunShop().String()
	for text, want := range map[string]int{"order_id:17": 1, "order-17": 1, "charge 17": 1, "task:charge": 2, "task:refund order_id:17": 0} {
		ids, gaps := searchFor(w, url.Values{"text": {text}, "topic": {"tasks"}})
		if len(ids) != want || want > 0 && !slices.Contains(ids, order17) || len(gaps) > 0 {
			t.Errorf("%q finds %v with the gaps %q, want %d jobs", text, ids, gaps, want)
		}
	}
}
