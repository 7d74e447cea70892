package main

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// columns are the words of a table, line by line.
func columns(text string) (lines []string) {
	for line := range strings.Lines(text) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return lines
}

func wantLines(t *testing.T, got []string, want ...string) {
	t.Helper()
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// TestListsTellWhatGroupsHaveToDo: 1,000 messages are sent, one is settled, one is held, and one given back for an
// hour.
func TestListsTellWhatGroupsHaveToDo(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "2")
		at(t, b, "", "topic", "create", "unread", "--queues", "1")
		at(t, b, strings.Repeat("x\n", 1000), "send", "--topic", "orders")
		at(t, b, "x\n", "send", "--topic", "orders", "--delay", "1h")
		at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--max", "1")
		wantLines(t, columns(at(t, b, "", "group", "list").stdout),
			"GROUP SESSIONS LEASED RETRYING READY OPEN DELAYED", "billing 0 0 0 999 999 1")

		ctx := within(t)
		s, err := dial(t, b).Register(ctx, "billing", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(ctx)
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 2})
		if err != nil || len(batch.Deliveries) != 2 {
			t.Fatalf("%d messages, %v", len(batch.Deliveries), err)
		}
		if err := s.Release(ctx, batch.Deliveries[0], time.Hour); err != nil {
			t.Fatal(err)
		}
		filtered, err := dial(t, b).Register(ctx, "audit", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		defer filtered.Close(ctx)
		if _, err := filtered.Pop(ctx, client.PopOptions{Topic: "unread", FilterTags: []string{"red"}}); err != nil {
			t.Fatal(err)
		}
		at(t, b, "x\n", "send", "--topic", "unread")

		wantLines(t, columns(at(t, b, "", "group", "list").stdout),
			"GROUP SESSIONS LEASED RETRYING READY OPEN DELAYED", "audit 1 0 0 <=1 <=1 0", "billing 1 1 1 997 999 1")
		shown := strings.Join(columns(at(t, b, "", "group", "show", "billing").stdout), "\n")
		if want := "\n\nTOPIC READY LEASED RETRYING OPEN DELAYED\norders 997 1 1 999 1\n\nTOPIC QUEUE NEXT END LEASED"; !strings.Contains(shown, want) {
			t.Errorf("got\n%s\nwant in it%s", shown, want)
		}
		wantLines(t, columns(at(t, b, "", "topic", "list").stdout),
			"TOPIC QUEUES MESSAGES SENT UNIQUE FOR DELAYED GROUPS",
			"orders 2 1000 1000 10m0s 1 billing: 997 ready, 1 leased, 1 retrying",
			"unread 1 1 1 10m0s 0 audit: <=1 ready")
		for _, x := range []struct{ args, want string }{
			{"group list", `"name":"billing","id":1,"sessions":1,"leased":1,"waiting":1,"ready":997,"open":999,"delayed":1`},
			{"group list", `"leased":0,"waiting":0,"ready":1,"open":1,"delayed":0`},
			{"group show billing", `"topics":[{"topic":"orders","leased":1,"waiting":1,"ready":997,"open":999,"delayed":1`},
			{"topic list", `"unique_key_ms":600000,"delayed":1,"groups":[{"group":"billing","leased":1,"waiting":1,"ready":997,"open":999,"delayed":1`},
		} {
			if got := at(t, b, "", append(strings.Fields(x.args), "-o", "json")...).stdout; !strings.Contains(got, x.want) {
				t.Errorf("%s: got %s\nwant in it %s", x.args, got, x.want)
			}
		}
	})
}

// TestALongListOfGroupsIsCutShort: a line names the groups that have most to do.
func TestALongListOfGroupsIsCutShort(t *testing.T) {
	t.Parallel()
	topics := backlogByTopic([]client.Backlog{
		{Topic: "t", Group: "a"}, {Topic: "t", Group: "b", Ready: 1, Open: 1}, {Topic: "t", Group: "c", Leased: 7, Open: 7},
		{Topic: "t", Group: "d"}, {Topic: "t", Group: "e", Waiting: 2, Open: 2},
	})
	if got, want := topics["t"].text(), "c: 7 leased; e: 2 retrying; b: 1 ready; and 2 more"; got != want {
		t.Errorf("got %s", got)
	}
}

// TestOldLogThatStaysIsShown: group show says how much log stays, and why.
func TestOldLogThatStaysIsShown(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	showTopics(&out, []topicWork{{Topic: "idle"}, {Topic: "jobs", KeptLog: 432 << 20, KeptWhy: "the group is behind"}})
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if got, want := lines[len(lines)-1], "432 MiB of log cannot be deleted: the group is behind"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestListsShowFailingJobsAndUnreadTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, strings.Repeat("job\n", 60), "send", "--topic", "jobs", "--file", "-")
		commandLine(t, b, "send --topic invoices a")
		commandLine(t, b, "group create retries --back-off-min 1h --back-off-max 1h")
		commandLine(t, b, "group create dies --max-failures 1")
		c := dial(t, b)
		for _, group := range []string{"retries", "dies"} {
			s, err := c.Register(within(t), group, client.RegisterOptions{})
			if err != nil {
				t.Fatal(err)
			}
			for left := 60; left > 0; {
				batch, err := s.Pop(within(t), client.PopOptions{Topic: "jobs", Max: 60, Await: patience})
				if err != nil {
					t.Fatal(err)
				}
				for _, d := range batch.Deliveries {
					if err := s.Fail(within(t), d, "no route"); err != nil {
						t.Fatal(err)
					}
					left--
				}
			}
		}
		for line, wants := range map[string][]string{
			"topic list":         {"retries: 60 retrying", "dies: 60 dead"},
			"group list":         {"RETRYING READY OPEN DELAYED DEAD FAILED/S", "retries 1 0 60 0 60 0 0 1.0", "dies 1 0 0 0 0 0 60 1.0"},
			"group show retries": {"READY LEASED RETRYING", "0 0 60 60 0"},
			"top --every 100ms":  {"retrying 60 dead 60", "FAILED/S", "unread, no group is bound: invoices (1)"},
		} {
			got := columns(commandLine(t, b, line).stdout)
			for _, want := range wants {
				if !slices.ContainsFunc(got, func(row string) bool { return strings.Contains(row, want) }) {
					t.Errorf("%s does not show %q:\n%s", line, want, strings.Join(got, "\n"))
				}
			}
		}
	})
}

// holdAndReject has a consumer of a new group reject the first message of topic t, and hold the second.
func holdAndReject[B anyBroker](t *testing.T, b B, group, consumer, reason string) {
	t.Helper()
	at(t, b, "", "group", "create", group)
	holding, rejected := make(chan struct{}), make(chan struct{}, 2)
	c := dial(t, b).Consumer(group, "t", client.ConsumerOptions{
		ConsumerID: consumer, ClientInfo: consumer, Workers: 1, Prefetch: -1,
		OnSettled: func(*client.Delivery, error) { rejected <- struct{}{} },
	})
	ctx, stop := context.WithCancel(within(t))
	ended := make(chan error, 1)
	go func() {
		ended <- c.Run(ctx, func(_ context.Context, d *client.Delivery) error {
			if d.Offset == 0 {
				return client.ErrReject(reason)
			}
			close(holding)
			<-ctx.Done()
			return nil
		})
	}()
	t.Cleanup(func() { stop(); <-ended })
	select {
	case <-holding:
	case <-ctx.Done():
		t.Fatal("the consumer did not get two messages")
	}
	<-rejected
}

func TestListsOfAllGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, "1\n2\n", "send", "--topic", "t")
		at(t, b, "", "group", "create", "assigned", "--assigned")
		holdAndReject(t, b, "shipping", "w1", "no address")
		time.Sleep(time.Second) // so that the two leases differ in age
		holdAndReject(t, b, "billing", "w2", "no card")
		for _, command := range []string{"dlq list", "dlq list --all", "dlq list --error no", "lease list"} {
			r := at(t, b, "", strings.Fields(command)...)
			wantAll(t, r.stdout+r.stderr, "GROUP ", "\nbilling ", "\nshipping ", "of all groups")
			rows := list(t, at(t, b, "", strings.Fields(command+" -o json")...).stdout)
			if len(rows) != 2 || rows[0]["group"] != "billing" || rows[1]["group"] != "shipping" {
				t.Errorf("%s: %v", command, rows)
			}
		}
		for command, want := range map[string]string{"--sort held": "shipping", "--sort place": "billing"} {
			rows := list(t, at(t, b, "", strings.Fields("lease list --max 1 -o json "+command)...).stdout)
			if len(rows) != 1 || rows[0]["group"] != want {
				t.Errorf("%s: %v", command, rows)
			}
		}
		fails(t, exitError, "billing", "lease", "list", "--group", "biling", "--addr", b.Addr)
	})
}
