package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

func TestPeekByKeyAndHowAJobEnded(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "2")
		at(t, b, "", "group", "create", "g", "--topic", "t")
		at(t, b, "", "send", "--topic", "t", "--queue", "0", "--key", "paid", "first")
		at(t, b, "", "pop", "--topic", "t", "--group", "g")
		at(t, b, strings.Repeat("filler\n", 300), "send", "--topic", "t", "--queue", "1") // more than a page
		for i := range 2 {
			at(t, b, "", "send", "--topic", "t", "--queue", "1", "--key", "unpaid", fmt.Sprint("reminder ", i))
		}
		find := func(key, want string, more ...string) (id string) {
			t.Helper()
			r := at(t, b, "", append([]string{"peek", "--topic", "t", "--key", key}, more...)...)
			if r.stdout != want || strings.Contains(r.stderr, "stopped at --max") != (len(more) > 0) {
				t.Fatalf("peek --key %s prints %q and %q", key, r.stdout, r.stderr)
			}
			words := strings.Fields(r.stderr)
			return words[len(words)-1]
		}
		find("unpaid", "1:300\treminder 0\n", "--max", "1")
		done, cancelled := find("paid", "0:0\tfirst\n"), find("unpaid", "1:300\treminder 0\n1:301\treminder 1\n")
		at(t, b, "", "message", "cancel", cancelled)
		for id, ending := range map[string]string{done: "done", cancelled: "cancelled"} {
			for _, command := range []string{"show", "cancel"} {
				if out := at(t, b, "", "message", command, id).stdout; !regexp.MustCompile(`\ng +` + ending).MatchString(out) {
					t.Errorf("message %s does not say %s:\n%s", command, ending, out)
				}
				out := at(t, b, "", "message", command, id, "-o", "json").stdout
				if !regexp.MustCompile(`"ending": ?"` + ending).MatchString(out) {
					t.Errorf("message %s does not say %s:\n%s", command, ending, out)
				}
			}
		}
		for key, code := range map[string]int{"pai": exitError, "": exitUsage, strings.Repeat("k", 256): exitUsage} {
			r := leasemq(t, nil, "peek", "--topic", "t", "--key", key, "--addr", b.Addr)
			if r.code != code || r.stdout != "" {
				t.Errorf("peek --key %.10q: exit code %d, %q, %q", key, r.code, r.stdout, r.stderr)
			}
		}
	})
}

func TestPeekByKeyPointsToDelayedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "send", "--topic", "t", "--key", "k", "--delay", "1h", "body")
		fails(t, exitError, "but not its 1 delayed message: leasemq delay list --topic t",
			"peek", "--topic", "t", "--key", "k", "--addr", b.Addr)
	})
}
