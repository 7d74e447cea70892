package main

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// assignedGroup starts a broker with the assigned group g and the topic jobs, of which queue 0 has three messages.
func assignedGroup(t *testing.T, queues string) (*simulatedBroker, *client.Client) {
	t.Helper()
	b := newBroker(t)
	at(t, b, "", "topic", "create", "jobs", "--queues", queues)
	at(t, b, "", "group", "create", "g", "--assigned", "--move-within", "1h")
	at(t, b, "one\ntwo\nthree\n", "send", "--topic", "jobs", "--queue", "0")
	return b, dial(t, b)
}

// member is a consumer of g that takes part in sharing jobs.
func member(t *testing.T, c *client.Client, id string) (*client.Session, *client.Share) {
	t.Helper()
	s, err := c.Register(within(t), "g", client.RegisterOptions{ConsumerID: id})
	if err != nil {
		t.Fatal(err)
	}
	return s, shareOf(t, s)
}

func shareOf(t *testing.T, s *client.Session) *client.Share {
	t.Helper()
	share, err := s.JoinTopic(within(t), "jobs", client.JoinOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return share
}

func commitTo(t *testing.T, s *client.Session, q client.OwnedQueue, offset uint64) error {
	t.Helper()
	_, err := s.CommitOffsets(within(t), "jobs", []client.QueueOffset{{Queue: q.Queue, Claim: q.Claim, Offset: offset}})
	return err
}

func TestGroupOffsets(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, c := assignedGroup(t, "2")
		if r := at(t, b, "", "group", "offsets", "g"); r.stdout != "" || !strings.Contains(r.stderr, "g has read no topic yet") {
			t.Errorf("before anybody reads: %s%s", r.stdout, r.stderr)
		}
		first, share := member(t, c, "first")
		if err := commitTo(t, first, share.Own[0], 2); err != nil {
			t.Fatal(err)
		}
		at(t, b, "", "topic", "create", "others")
		if r := at(t, b, "", "group", "offsets", "g", "--topic", "others"); r.stdout != "" || !strings.Contains(r.stderr, "g has not read others yet") {
			t.Errorf("a topic that the group does not read: %s%s", r.stdout, r.stderr)
		}
		member(t, c, "second\x1b[2J")
		member(t, c, "third")
		topics := list(t, at(t, b, "", "group", "offsets", "g", "--topic", "jobs", "-o", "json").stdout)
		if len(topics) != 1 || topics[0]["topic"] != "jobs" {
			t.Fatalf("%v", topics)
		}
		queues, members := topics[0]["queues"].([]any), topics[0]["members"].([]any)
		if len(queues) != 2 || len(members) != 3 {
			t.Fatalf("%v", topics)
		}
		q := queues[0].(map[string]any)
		if q["committed"] != 2.0 || q["end"] != 3.0 || q["lag"] != 1.0 || q["consumer"] != "first" || q["move_ms"] != nil {
			t.Errorf("the first queue: %v", q)
		}
		if q := queues[1].(map[string]any); q["lag"] != 0.0 || q["consumer"] != "first" || q["move_ms"].(float64) < 1 {
			t.Errorf("the queue that is to move: %v", q)
		}
		if m := members[2].(map[string]any); m["consumer"] != "third" || m["queues"] != 0.0 {
			t.Errorf("who waits for a queue: %v", m)
		}
		for _, s := range list(t, at(t, b, "", "session", "list", "--group", "g", "-o", "json").stdout) {
			if done := s["acked"]; done != 2.0 && s["consumer"] == "first" || done != 0.0 && s["consumer"] != "first" {
				t.Errorf("what a consumer has done: %v", s)
			}
		}
		text := at(t, b, "", "group", "offsets", "g").stdout
		for _, want := range []string{"jobs   0      2          3    1    first", "  within ", `second\x1b[2J`, "0, waits for one"} {
			if !strings.Contains(text, want) {
				t.Errorf("%q is missing in\n%s", want, text)
			}
		}
		// Where other commands tell of groups, they tell that this one is assigned.
		at(t, b, "", "group", "create", "other")
		at(t, b, "", "group", "create", "unread", "--assigned")
		for args, want := range map[string]string{
			"group list": "assigned", "group show g": "leasemq group offsets g", "top --once": "assigned", "top --once --group g": "assigned",
		} {
			if r := at(t, b, "", strings.Fields(args)...); !strings.Contains(r.stdout, want) {
				t.Errorf("leasemq %s does not say %q:\n%s", args, want, r.stdout)
			}
		}
		for _, g := range list(t, at(t, b, "", "group", "list", "-o", "json").stdout) {
			if is, _ := g["assigned"].(bool); is == (g["name"] == "other") {
				t.Errorf("%v", g)
			}
		}
	})
}

// What an assigned group does not do, or not yet, is refused with a way out.
func TestRefusalsOfAssignedGroups(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, c := assignedGroup(t, "1")
		at(t, b, "", "group", "create", "plain")
		at(t, b, "", "group", "create", "ordered", "--ordered", "--max-per-key", "3", "--max-key-rate", "9")
		s, _ := member(t, c, "first")
		refused := func(args, says string, code int) {
			t.Helper()
			r := leasemq(t, nil, append(strings.Fields(args), "--addr", b.Addr)...)
			if r.code != code || !strings.Contains(r.stderr, says) {
				t.Errorf("leasemq %s: exit code %d, %s", args, r.code, r.stderr)
			}
		}
		refused("pop --topic jobs --group g", "choose another group", exitError)
		refused("group update g --assigned=false", "the group has consumers (1)", exitError)
		refused("group offsets plain", "leasemq group show plain", exitError)
		refused("group advise g", "leasemq group offsets g", exitError)
		refused("group offsets nobody", "no group nobody", exitError)
		refused("group offsets g --topic nothing", "no topic nothing", exitError)
		refused("group create h --assigned --ordered", "order and limits by key are for other groups", exitUsage)
		refused("group update ordered --assigned", "--ordered=false", exitUsage)
		refused("group create h --assigned --move-within 1ms", "move within", exitUsage)
		at(t, b, "", "group", "update", "ordered", "--assigned", "--ordered=false", "--max-per-key", "0", "--max-key-rate", "0") // as the error says

		if err := s.Close(within(t)); err != nil {
			t.Fatal(err)
		}
		at(t, b, "", "group", "update", "g", "--assigned=false")
		at(t, b, "", "pop", "--topic", "jobs", "--group", "g", "--max", "1")
		worker, err := c.Register(within(t), "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := worker.Pop(within(t), client.PopOptions{Topic: "jobs", Await: patience})
		if err != nil {
			t.Fatal(err)
		}
		if err := worker.Reject(within(t), batch.Deliveries[0], "no such account"); err != nil {
			t.Fatal(err)
		}
		if err := worker.Close(within(t)); err != nil {
			t.Fatal(err)
		}
		refused("group update g --assigned", "leasemq dlq", exitError)
		at(t, b, "", "group", "reset", "g", "--to", "earliest", "--drop-dead")
		at(t, b, "", "group", "update", "g", "--assigned")
	})
}

// A message below the committed offset is done. The others wait, and one that is cancelled is given to nobody.
func TestMessagesOfAnAssignedGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, c := assignedGroup(t, "1")
		s, share := member(t, c, "first")
		if err := commitTo(t, s, share.Own[0], 1); err != nil {
			t.Fatal(err)
		}
		state := func(offset string) any {
			t.Helper()
			m := object(t, at(t, b, "", "message", "show", "--topic", "jobs", "--queue", "0", "--offset", offset, "-o", "json").stdout)
			return m["groups"].([]any)[0].(map[string]any)["state"]
		}
		if done, waits := state("0"), state("1"); done != "settled" || waits != "waiting" {
			t.Errorf("below the committed offset: %v, behind it: %v", done, waits)
		}
		cancel := func(offset string) string {
			t.Helper()
			id := object(t, at(t, b, "", "message", "show", "--topic", "jobs", "--queue", "0", "--offset", offset, "-o", "json").stdout)["id"].(string)
			return at(t, b, "", "message", "cancel", id).stdout
		}
		if done, waits := cancel("0"), cancel("1"); !strings.Contains(done, "no, it had already ended") || !strings.Contains(waits, "yes") {
			t.Errorf("below the committed offset:\n%s\nbehind it:\n%s", done, waits)
		}
		share = shareOf(t, s) // the owner was at the message: it begins anew
		pulled, err := s.Pull(within(t), client.PullOptions{Topic: "jobs", Claim: share.Own[0].Claim, Offset: 1, Max: 10})
		if err != nil || len(pulled.Messages) != 1 || pulled.Messages[0].Offset != 2 {
			t.Errorf("%+v, %v", pulled, err)
		}

		// A reset tells how many come again, and the owner begins at the new offset with a claim of its own.
		reset := func(args ...string) string {
			t.Helper()
			return at(t, b, "", append([]string{"group", "reset", "g", "--to", "earliest"}, args...)...).stdout
		}
		if err := commitTo(t, s, share.Own[0], 3); err != nil {
			t.Fatal(err)
		}
		if text := reset("--dry-run"); !strings.Contains(text, "3 messages come again, 0 are skipped") || shareOf(t, s).Own[0] != (client.OwnedQueue{Topic: "jobs", Claim: share.Own[0].Claim, Offset: 3}) {
			t.Errorf("a dry run:\n%s%+v", text, shareOf(t, s).Own)
		}
		reset()
		if own := shareOf(t, s).Own[0]; own.Offset != 0 || own.Claim <= share.Own[0].Claim {
			t.Errorf("after a reset: %+v, before: %+v", own, share.Own[0])
		}
		if err := commitTo(t, s, share.Own[0], 3); err == nil {
			t.Error("a commit of before the reset counts")
		}
	})
}
