package main

import (
	"strings"
	"testing"
)

func TestFilterIsCheckedAndShown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		filter := []string{"group", "filter", "g", "--topic", "t"}
		shows := func(want string) {
			t.Helper()
			if got := at(t, b, "", filter...).stdout; !strings.Contains(got, want) {
				t.Errorf("%q, want %q", got, want)
			}
		}
		at(t, b, "", "send", "--topic", "t", "--tag", "paid", "x")
		if r := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--tag", "paid, refund"); !strings.Contains(r.stderr, "with commas") {
			t.Errorf("pop does not warn: %+v", r)
		}
		for _, tag := range []string{"paid, refund", "*", "paid || refund", "paid|refund", "order.*", ""} {
			fails(t, exitUsage, "--all", append(filter, "--tag", tag, "--addr", b.Addr)...)
		}
		shows(`tags: "paid", 1 tag of unknown name`)
		at(t, b, "", append(filter, "--tag", "refund,on hold")...)
		shows(`tags: "on hold", "refund"` + "\n")
		at(t, b, "", append(filter, "--all")...)
		shows("g gets every message of t")
	})
}
