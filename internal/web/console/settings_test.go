package console

import (
	"net/http"
	"net/url"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestEverySettingTakesTheValuesThatThePageShows(t *testing.T) {
	w := startWork(t)
	w.Act("create-group", url.Values{"name": {"g"}}, http.StatusOK, nil)
	current := func(flag string) settingRow {
		var page struct{ Settings []settingRow }
		w.Ask("group", url.Values{"group": {"g"}}, &page)
		return page.Settings[slices.IndexFunc(page.Settings, func(s settingRow) bool { return s.Flag == flag })]
	}
	set := func(flag, value string, code int) {
		t.Helper()
		w.Act("set-rule", url.Values{"group": {"g"}, "rule": {flag}, flag: {value}}, code, nil)
	}
	for _, x := range settingRules() {
		before := current(x.Flag)
		var other string
		switch {
		case x.Period() != nil:
			other = "20/m"
		case x.Unit == protocol.Moment: // latest is stored as a time
			other = before.Typed
		case before.Field.Options != nil:
			other = before.Field.Options[1]
		case x.Unit == protocol.Count:
			other = "7"
		case x.Default == 0 || x.Default == x.Unlimited:
			other = "100h"
		default:
			other = x.Text(x.Default - 1000)
			if x.Default <= x.Least+1000 {
				other = x.Text(x.Default + 1)
			}
		}
		for _, value := range []string{other, before.Typed} {
			set(x.Flag, value, http.StatusOK)
			if got := current(x.Flag); got.Value != value || got.Source != "operator" && before.Source != "" {
				t.Errorf("%s was set to %s, and is %s by %s", x.Flag, value, got.Value, got.Source)
			}
		}
	}
	for _, x := range [][2]string{
		{"max-rate", "20"}, {"budget", "0/m"}, {"max-per-key", "0"}, {"max-total", "0s"}, {"invisible", noLimit},
		{"invisible", ""}, {"rate-per", "1m"}, {"pause", "1m"}, {"unknown", "1"},
	} {
		set(x[0], x[1], http.StatusBadRequest)
	}
}
