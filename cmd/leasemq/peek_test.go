package main

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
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

// damageText flips a bit of a text in the first log segment of a broker, while it is stopped.
func (b *simulatedBroker) damageText(text string) {
	b.stop()
	defer b.start()
	path := mmaplog.SegmentPath(b.Dir, 0)
	data, err := os.ReadFile(path)
	if err != nil {
		b.t.Fatal(err)
	}
	data[bytes.Index(data, []byte(text))] ^= 1
	if err := os.WriteFile(path, data, 0o600); err != nil {
		b.t.Fatal(err)
	}
}

func TestPeekPrintsTheMessagesAroundADamagedOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "first\nsecond\nthird\n", "send", "--topic", "t", "--file", "-")
		b.damageText("second")
		var stdout, stderr strings.Builder
		code := run(t.Context(), t, []string{"peek", "--topic", "t", "--addr", b.Addr}, nil, &stdout, &stderr)
		if code != 1 || stdout.String() != "0\tfirst\n2\tthird\n" || !strings.Contains(stderr.String(), "1 message could not be read") {
			t.Errorf("exit code %d, output %q, error %q", code, &stdout, &stderr)
		}
	})
}
