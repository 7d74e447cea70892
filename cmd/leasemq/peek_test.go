package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// Without --queue messages are seen wherever they lie, and those that are left out are counted.
func TestPeekSeesAllQueues(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "3")
		for i := range 9 {
			at(t, b, "", "send", "--topic", "t", "--queue", fmt.Sprint([]int{2, 1, 2}[i%3]), fmt.Sprint("message ", i))
		}
		all := at(t, b, "", "peek", "--topic", "t")
		rows := strings.Split(strings.TrimSpace(all.stdout), "\n")
		if len(rows) != 9 || !slices.Contains(rows, "1:2\tmessage 7") || !strings.Contains(all.stderr, "9 messages in 3 queues") {
			t.Fatalf("%s%s", all.stdout, all.stderr)
		}
		var inOrder []string
		for _, row := range rows {
			if rest, ok := strings.CutPrefix(row, "2:"); ok {
				inOrder = append(inOrder, rest)
			}
		}
		one := at(t, b, "", "peek", "--topic", "t", "--queue", "2")
		if want := strings.Join(inOrder, "\n") + "\n"; one.stdout != want || one.stderr != "queue 2 of t has the offsets 0 to 5\n" {
			t.Errorf("queue 2 shows %q, and among all %q; %s", one.stdout, want, one.stderr)
		}
		few := at(t, b, "", "peek", "--topic", "t", "--max", "4")
		if n := strings.Count(few.stdout, "\n"); n != 4 || !strings.Contains(few.stderr, "4 of 9 messages") || !strings.HasPrefix(all.stdout, few.stdout) {
			t.Errorf("%d rows with --max 4, %s", n, few.stderr)
		}
		later := at(t, b, "", "peek", "--topic", "t", "--offset", "4")
		if n := strings.Count(later.stdout, "\n"); n != 2 || !strings.Contains(later.stderr, "2 messages") {
			t.Errorf("from offset 4 on: %q, %s", later.stdout, later.stderr)
		}
	})
}
