package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// holds starts a consumer of billing that keeps each message until its context ends. The causes of that come on the
// channel, and at last what Run ends with.
func holds(t *testing.T, b *simulatedBroker, consumer string) (got <-chan *client.Delivery, causes <-chan error) {
	t.Helper()
	deliveries, ends := make(chan *client.Delivery, 10), make(chan error, 10)
	k := dial(t, b).Consumer("billing", "orders", client.ConsumerOptions{ConsumerID: consumer, Workers: 1, FinishWithin: time.Millisecond})
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan struct{})
	t.Cleanup(func() { stop(); <-done })
	go func() {
		defer close(done)
		ends <- k.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
			deliveries <- d
			<-ctx.Done()
			ends <- context.Cause(ctx)
			return ctx.Err()
		})
	}()
	return deliveries, ends
}

// changing is what differs from one run of a command to the next.
var changing = []struct {
	what *regexp.Regexp
	word string
}{
	{regexp.MustCompile(`\S+ at \S+, process \d+, leasemq-go \S+`), "CLIENT"},
	{regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{16}`), "ID"},
	{regexp.MustCompile(`\b\d{15,}\b`), "SESSION"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d`), "WHEN"},
	{regexp.MustCompile(`<?\b([0-9.]+(h|ms|m|s))+\b`), "TIME"},
	{regexp.MustCompile(`  -( |\n|$)`), "  TIME$1"}, // one that is too short
	{regexp.MustCompile(`\b\d+(( +TIME +TIME)?(\n|$))`), "NUMBER$1"},
	{regexp.MustCompile(` +`), " "},
}

func unchanging(s string) string {
	for _, x := range changing {
		s = x.what.ReplaceAllString(s, x.word)
	}
	return s
}

// TestStoryOfAStuckWorker runs the example in docs/monitoring.md and compares the output.
func TestStoryOfAStuckWorker(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "1")
		at(t, b, "", "group", "create", "billing", "--back-off", "none", "--heartbeat", "1s", "--stalled-after", "1s",
			"--invisible", "2h") // no renewal changes the output
		at(t, b, "", "send", "--topic", "orders", "--key", "order-4711", "{\"order\": 4711}")
		failFirst(t, b, "no route to host")
		held, stuck := holds(t, b, "worker-2")
		d := <-held
		d.Progress("charging the card")
		awaitText(t, "charging the card", func() string { return commandLine(t, b, "lease list --group billing -o json").stdout })
		given, _ := holds(t, b, "worker-1")
		c := dial(t, b)
		awaitStat(t, c, "sessions", 2)
		testwait.Until(t, "a consumer is stalled", func() bool {
			counts, err := plumbing.StalledConsumers(within(t), c)
			if err != nil {
				t.Fatal(err)
			}
			return counts["billing"] > 0
		})
		for command, want := range map[string]string{
			"group show billing": "STALLED", "group show billing -o json": `"stalled_ms":`, "session list -o json": `"stalled_s":`,
			"top --once": " stalled ", "top --once -o json": `"stalled":1`,
		} {
			if text := at(t, b, "", strings.Fields(command)...).stdout; !strings.Contains(text, want) {
				t.Errorf("%s does not say %s: %s", command, want, text)
			}
		}

		real := map[string]string{} // by what the page shows
		blocks := codeBlocks(section(t, read(t, "../../docs/monitoring.md"), "## A worker is stuck"), "console")
		if len(blocks) != 1 {
			t.Fatalf("%d stories", len(blocks))
		}
		for _, step := range strings.Split("\n"+blocks[0], "\n$ ")[1:] {
			command, shown, _ := strings.Cut(step, "\n")
			args := strings.Fields(command)[1:]
			for i, arg := range args {
				switch {
				case changing[1].what.MatchString(arg):
					real[arg] = d.ID.String()
				case changing[2].what.MatchString(arg):
					for s, err := range c.Sessions(within(t), "billing") {
						if err != nil {
							t.Fatal(err)
						}
						if s.ConsumerID == "worker-2" {
							real[arg] = fmt.Sprint(s.ID)
						}
					}
				default:
					continue
				}
				args[i] = real[arg]
			}
			got := at(t, b, "", args...).stdout
			if unchanging(strings.TrimSpace(got)) != unchanging(strings.TrimSpace(shown)) {
				t.Errorf("%s prints\n%sand the page shows\n%s", command, got, shown)
			}
			if args[0] == "lease" && args[1] == "release" {
				if err := <-stuck; !errors.Is(err, client.ErrReleased) {
					t.Errorf("the handler ends with %v", err)
				}
				if d := <-given; d.ID.String() != args[len(args)-1] || d.Attempt != 3 {
					t.Errorf("worker-1 gets %s, attempt %d", d.ID, d.Attempt)
				}
			}
		}
		if err := <-stuck; !errors.Is(err, client.ErrSessionFenced) {
			t.Errorf("the worker ends with %v", err)
		}
	})
}

// failFirst has worker-1 fail the message that is ready.
func failFirst(t *testing.T, b *simulatedBroker, why string) {
	t.Helper()
	ctx := within(t)
	s, err := dial(t, b).Register(ctx, "billing", client.RegisterOptions{ConsumerID: "worker-1"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(ctx)
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 1, Await: patience})
	if err != nil || len(batch.Deliveries) != 1 {
		t.Fatalf("%+v, %v", batch, err)
	}
	if _, err := s.ChangeInvisible(ctx, []client.Change{{Delivery: batch.Deliveries[0], Cause: client.CauseFailed, Reason: why}}); err != nil {
		t.Fatal(err)
	}
}

// TestLeasesFromTheShell: filters, what is wrong with a command, and names that would move the cursor.
func TestLeasesFromTheShell(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "1")
		at(t, b, "", "group", "create", "billing")
		at(t, b, "", "group", "create", "other")
		at(t, b, "x\ny\nz\n", "send", "--topic", "orders", "--key", "k\x1b[1m")
		ctx, c := within(t), dial(t, b)
		s, err := c.Register(ctx, "billing", client.RegisterOptions{ConsumerID: "w\x1b[2J\n1", ClientInfo: "\x1b[31mred\tand more"})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 2, Invisible: time.Minute})
		if err != nil || len(batch.Deliveries) != 2 {
			t.Fatalf("%+v, %v", batch, err)
		}
		id, second := batch.Deliveries[0].ID.String(), batch.Deliveries[1].ID.String()
		for _, args := range []string{"lease list --group billing", "session list", "group show billing", "message show " + id} {
			text := at(t, b, "", strings.Fields(args)...).stdout
			if strings.Contains(text, "\x1b") || !strings.Contains(text, `w\x1b[2J\n1`) {
				t.Errorf("%s prints %q", args, text)
			}
		}
		for args, want := range map[string]int{
			"": 2, "--topic orders": 2, "--older-than 1h": 0, "--older-than 1ms --sort held": 2, "--sort attempt --max 1": 1, "--max 1": 1, "--consumer nobody": 0,
		} {
			command := append(strings.Fields("lease list --group billing -o json"), strings.Fields(args)...)
			if rows := list(t, at(t, b, "", command...).stdout); len(rows) != want {
				t.Errorf("lease list %s has %d rows, want %d", args, len(rows), want)
			}
		}
		first := list(t, at(t, b, "", "lease", "list", "--group", "billing", "-o", "json").stdout)[0]
		if first["id"] != id || first["token"] != fmt.Sprint(batch.Deliveries[0].Token) || first["consumer"] != "w\x1b[2J\n1" || first["attempt"] != 1.0 {
			t.Errorf("%v", first)
		}
		if text := at(t, b, "", "lease", "extend", "--group", "billing", "--by", "10m", id).stdout; !strings.Contains(text, `extended; w\x1b[2J\n1 has it for another 1`) {
			t.Errorf("%s", text)
		}
		session := first["session"].(string)
		for _, x := range []struct {
			args string
			code int
			says string
		}{
			{"lease", exitUsage, "needs a command"},
			{"lease list --group=", exitUsage, "a name is needed"},
			{"lease list --group biling", exitError, "did you mean billing?"},
			{"lease list --group billing --topic nowhere", exitError, "TOPIC_NOT_FOUND"},
			{"lease list --group billing --sort size", exitUsage, "one of place, remaining, held, attempt"},
			{"lease list --group billing --older-than 5", exitUsage, "a duration like"},
			{"lease list --group billing --consumer=", exitUsage, "--consumer needs a value"},
			{"lease list --group billing --max -1", exitUsage, "--max"},
			{"lease release " + id, exitUsage, `"group" not set`},
			{"lease release --group billing", exitUsage, "at least 1 arg"},
			{"lease release --group billing 12", exitUsage, "12"},
			{"lease release --group nobody " + id, exitError, "GROUP_NOT_FOUND"},
			{"lease release --group other " + id, exitError, "does not read the topic"},
			{"lease release --group billing --token 1 " + id, exitError, "1 of 1 lease was not released"},
			{"lease release --group billing 6b2ce2d1-0000000000000130", exitError, "1 of 1 lease was not released"},
			{"lease extend --group billing " + id, exitUsage, `"by" not set`},
			{"lease extend --group billing --by 0s " + id, exitUsage, "0s"},
			{"lease extend --group billing --by 7h " + id, exitUsage, "at most 6h"},
			{"lease extend --group billing --by 6h " + id, exitError, "1 of 1 lease was not extended"},
			{"session list --group nobody", exitError, "GROUP_NOT_FOUND"},
			{"session fence w", exitUsage, "is not a session"},
			{"session fence 12", exitError, "no such session"},
			{"session fence --group other " + session, exitError, "does not belong to the group other but to billing"},
		} {
			r := leasemq(t, nil, append(strings.Fields(x.args), "--addr", b.Addr)...)
			if r.code != x.code || !strings.Contains(r.stderr, x.says) {
				t.Errorf("%s: exit code %d, %s", x.args, r.code, r.stderr)
			}
		}
		r := leasemq(t, nil, "lease", "extend", "--group", "billing", "--by", "6h", id, "--addr", b.Addr)
		if !strings.Contains(r.stdout, "--beyond-rules extends it anyway") {
			t.Errorf("%s", r.stdout)
		}
		at(t, b, "", "lease", "extend", "--group", "billing", "--by", "6h", "--beyond-rules", id)
		// What was settled meanwhile is said to be, and the others are released all the same.
		if _, err := s.Ack(ctx, batch.Deliveries[0]); err != nil {
			t.Fatal(err)
		}
		r = leasemq(t, nil, "lease", "release", "--group", "billing", id, second, "--addr", b.Addr)
		if rows := strings.Split(r.stdout, "\n"); r.code != exitError || len(rows) != 3 || !strings.Contains(rows[0], "it has already ended") || !strings.Contains(rows[1], "released; ") {
			t.Errorf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
	})
}
