package main

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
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
		for _, line := range []string{"first\n", "second\n", "third\n"} { // each in a record of its own
			at(t, b, line, "send", "--topic", "t", "--file", "-")
		}
		b.damageText("second")
		var stdout, stderr strings.Builder
		code := run(t.Context(), t, []string{"peek", "--topic", "t", "--addr", b.Addr}, nil, &stdout, &stderr)
		if code != 1 || stdout.String() != "0\tfirst\n2\tthird\n" || !strings.Contains(stderr.String(), "1 message could not be read") {
			t.Errorf("exit code %d, output %q, error %q", code, &stdout, &stderr)
		}
	})
}

func TestATruncatedSnappyBodyHidesNothingElse(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		c := dial(t, b)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "", "send", "--topic", "t", "--key", "k", "first")
		m := codec.Message{Key: "k", Body: bytes.Repeat([]byte("second"), 1000)}
		noError(t, m.Compress(codec.S2))
		m.Body = m.Body[:len(m.Body)-1]
		payload, err := m.Append(nil)
		noError(t, err)
		request := protocol.SendRequest{Topic: "t", Messages: [][]byte{payload}}
		noError(t, clienthook.Of(c).Call(within(t), protocol.OpSend, nil, &request, new(protocol.SendAnswer)))
		at(t, b, "", "send", "--topic", "t", "--key", "k", "third")
		for _, flags := range [][]string{nil, {"--key", "k"}} {
			r := leasemq(t, nil, append([]string{"peek", "--topic", "t", "--addr", b.Addr}, flags...)...)
			if r.code != exitError || r.stdout != "0\tfirst\n2\tthird\n" || !strings.Contains(r.stderr, "offset 1: ") {
				t.Errorf("peek %v: %+v", flags, r)
			}
		}

		at(t, b, "", "group", "create", "g", "--topic", "t")
		s, err := c.Register(within(t), "g", client.RegisterOptions{})
		noError(t, err)
		batch, err := s.Pop(within(t), client.PopOptions{Topic: "t", Max: 3})
		noError(t, err)
		for _, d := range batch.Deliveries {
			noError(t, s.Reject(within(t), d, "no such account"))
		}
		if out := at(t, b, "", "dlq", "list", "--group", "g", "--all").stdout; strings.Count(out, "no such account") != 3 {
			t.Errorf("dlq list printed\n%s", out)
		}
		for _, format := range []string{"text", "json"} {
			r := leasemq(t, nil, "dlq", "show", "--group", "g", batch.Deliveries[1].ID.String(), "-o", format, "--addr", b.Addr)
			if r.code != exitError || !strings.Contains(r.stdout, "no such account") || strings.Contains(r.stdout, `"body"`) ||
				!strings.Contains(r.stderr, "compressed body") {
				t.Errorf("dlq show as %s: %+v", format, r)
			}
		}
	})
}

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
