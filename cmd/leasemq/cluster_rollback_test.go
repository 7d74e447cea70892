package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/admin"
)

func TestARollbackMustKeepAllMembers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		members string
		pods    int
		stopped string
	}{
		{"", 1, ""},
		{"my-mq-0", 1, "my-mq-0"},
		{"my-mq-0 my-mq-1 my-mq-2", 3, ""},
		{"my-mq-0 my-mq-1 my-mq-4", 3, "my-mq-4"},
		{"my-mq-0 my-mq-1 my-mq-2 my-mq-3 my-mq-4", 3, "my-mq-3 my-mq-4"},
	} {
		var members []admin.Member
		for name := range strings.FieldsSeq(c.members) {
			members = append(members, admin.Member{Name: name})
		}
		if got := strings.Join(membersBeyond(members, c.pods), " "); got != c.stopped {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestARollbackNeedsTheBrokerOnlyIfItRemovesPods(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "cluster", "check-rollback", "--from=3", "--to=1") // the growth has not begun
		b.stop()
		for from, want := range map[string]int{"1": exitOK, "3": exitOK, "5": exitError, "$(NODES)": exitError} {
			r := leasemq(t, nil, "cluster", "check-rollback", "--addr", b.Addr, "--from", from, "--to=3")
			if r.code != want || strings.Contains(r.stderr, "--no-hooks") != (want == exitError) {
				t.Errorf("from %s: %+v", from, r)
			}
		}
	})
}

func TestARollbackDoesNotStartAStoppedRelease(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t) // its pod may still be running
		r := leasemq(t, nil, "cluster", "check-rollback", "--addr", b.Addr, "--from=stopped", "--to=1", "--advice=Run this")
		if r.code != exitError || !strings.Contains(r.stderr, "is stopped") || !strings.Contains(r.stderr, "Run this") {
			t.Errorf("%+v", r)
		}
	})
}
