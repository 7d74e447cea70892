package main

import (
	"strings"
	"testing"
)

func TestPopWithFewerTagsLeavesTheOtherJobsAndGroupShowNamesTheirTag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(args string) string { return at(t, b, "", strings.Fields(args)...).stdout }
		run("topic create jobs --queues 1")
		run("pop --topic jobs --group g --create --tag paid,refund")
		run("send --topic jobs --tag refund first")
		run("send --topic jobs --tag paid second")
		if got := run("pop --topic jobs --group g --tag paid --until-empty"); !strings.Contains(got, "second") || strings.Contains(got, "first") {
			t.Errorf("the script prints %q", got)
		}
		const named = `No running worker has the tag "refund" of jobs`
		if got := run("group show g"); !strings.Contains(got, named) {
			t.Errorf("group show prints:\n%s", got)
		}
		if got := run("pop --topic jobs --group g --tag refund"); !strings.Contains(got, "first") {
			t.Errorf("the other script prints %q", got)
		}
		if got := run("group show g"); strings.Contains(got, named) {
			t.Errorf("in the end, group show prints:\n%s", got)
		}
	})
}
