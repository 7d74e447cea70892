package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func listedActions(t *testing.T, b *bench.Child, args ...string) (list []actionLine, said string) {
	t.Helper()
	r := at(t, b, "", append([]string{"actions", "-o", "json"}, args...)...)
	if err := json.Unmarshal([]byte(r.stdout), &list); err != nil {
		t.Fatalf("%v in %q", err, r.stdout)
	}
	return list, r.stderr
}

// TestWhoDidWhat: commands name themselves, what they did is known after a kill, and what the kill has left of a line
// is passed over.
func TestWhoDidWhat(t *testing.T) {
	t.Parallel()
	setenv(t, "SUDO_USER", "ada")
	b := startBroker(t, testdir.New(t), "")
	if r := at(t, b, "", "actions"); r.stdout != "" || r.stderr != "no actions\n" {
		t.Errorf("nothing was done: %s%s", r.stdout, r.stderr)
	}
	if list, _ := listedActions(t, b); len(list) != 0 {
		t.Errorf("nothing was done: %+v", list)
	}
	at(t, b, "", "topic", "create", "orders", "--queues", "1")
	at(t, b, "", "group", "create", "billing")
	at(t, b, "", "group", "pause", "billing", "--for", "2h")
	at(t, b, "a\nb\n", "send", "--topic", "orders")
	at(t, b, "", "topic", "purge", "orders", "--yes")
	if r := leasemq(t, nil, "group", "delete", "shipping", "--addr", b.Addr); r.code == exitOK {
		t.Fatal("a group was deleted that there is not")
	}

	list, _ := listedActions(t, b)
	if len(list) != 5 {
		t.Fatalf("%d actions: %+v", len(list), list)
	}
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	refused, purge := list[0], list[1]
	if refused.Action != "group delete" || refused.Result != "GROUP_NOT_FOUND" || refused.Error == "" || refused.Group != "shipping" {
		t.Errorf("%+v", refused)
	}
	if purge.Action != "topic purge" || purge.Result != "done" || purge.Topic != "orders" || purge.Messages != 2 ||
		!strings.HasPrefix(purge.Client, "leasemq topic purge by ada as ") || !strings.Contains(purge.Client, " at "+host+", process ") ||
		!strings.HasPrefix(purge.Address, "127.0.0.1:") {
		t.Errorf("%+v", purge)
	}
	if text := at(t, b, "", "actions", "--group", "billing", "--max", "1").stdout; !strings.HasPrefix(text, "WHEN ") || !strings.Contains(text, "group pause") ||
		!strings.Contains(text, "--for 2h") || strings.Count(text, "\n") != 2 {
		t.Errorf("as a table:\n%s", text)
	}

	hostile, err := client.Dial(within(t), b.Addr, client.Options{ClientInfo: "\x1b[2J\nroot\xff<b>"})
	if err != nil {
		t.Fatal(err)
	}
	defer hostile.Close()
	if err := admin.ResumeGroup(within(t), hostile, "billing"); err != nil {
		t.Fatal(err)
	}
	if text := at(t, b, "", "actions", "--max", "1").stdout; !strings.Contains(text, `\x1b[2J\nroot`+"\uFFFD<b>, 127.0.0.1:") || strings.Count(text, "\n") != 2 {
		t.Errorf("a hostile name: %q", text)
	}
	list, _ = listedActions(t, b)

	// The last entry is written within a second. The kill leaves half of another one.
	file := filepath.Join(b.Dir, "actions", "00000001.jsonl")
	awaitStat(t, dial(t, b), "actions_logged", 6)
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, append(text, text[:50]...), 0o644); err != nil {
		t.Fatal(err)
	}
	b = startBroker(t, b.Dir, "")
	again, said := listedActions(t, b)
	if !slices.EqualFunc(again, list, func(a, b actionLine) bool {
		return a.Time.Truncate(1e6).Equal(b.Time.Truncate(1e6)) && a.Client == b.Client
	}) {
		t.Errorf("after a kill:\n%+v\nnot\n%+v", again, list)
	}
	if !strings.HasPrefix(said, "1 entry ") {
		t.Errorf("the half line: %q", said)
	}
	at(t, b, "", "topic", "delete", "orders", "--yes")
	if list, _ := listedActions(t, b, "--since", "1h"); len(list) != 7 || list[0].Action != "topic delete" {
		t.Errorf("after another action: %+v", list)
	}
	if r := leasemq(t, nil, "log", "verify", "--data", b.Dir, "-o", "json"); strings.Contains(r.stdout+r.stderr, "actions") {
		t.Errorf("log verify speaks of the file: %s%s", r.stdout, r.stderr)
	}
}

// What an action is called is the command that does it.
func TestActionsAreCommands(t *testing.T) {
	t.Parallel()
	names := regexp.MustCompile(`"((?:topic|group|lease|session|message|dlq|delay) [a-z]+)"`).FindAllStringSubmatch(
		read(t, "../../protocol/opcode_table.go")+read(t, "../../broker/internal/front/actions.go"), -1)
	if len(names) < 17 {
		t.Errorf("%d actions", len(names))
	}
	root := (&app{stdin: strings.NewReader(""), stdout: io.Discard, stderr: io.Discard}).rootCommand()
	for _, name := range names {
		if c, rest, err := root.Find(strings.Fields(name[1])); err != nil || len(rest) > 0 || c.CommandPath() != "leasemq "+name[1] {
			t.Errorf("%s is no command: %v", name[1], err)
		}
	}
}

// TestActionsOnAFullDisk: the log of actions takes no byte of a disk that others have filled. Actions and acks go on,
// who asks sees what was done, and it is written when there is room.
func TestActionsOnAFullDisk(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("only root on Linux can mount a small file system")
	}
	disk := smallDisk(t, smallDisks[0])
	b := startOnSmallDisk(t, disk, "")
	c := dial(t, b)
	if err := c.CreateTopicWith(within(t), "t", client.TopicOptions{Queues: 4}); err != nil {
		t.Fatal(err)
	}
	f, got := newFiller(t, c), map[string]bool{}
	if err := f.send(); err != nil {
		t.Fatal(err)
	}
	holder, held := holding(t, c, 10)
	awaitStat(t, c, "actions_logged", 2) // the group was made, too
	written := func() int64 {
		info, err := os.Stat(filepath.Join(b.Dir, "actions", "00000001.jsonl"))
		if err != nil {
			t.Fatal(err)
		}
		return info.Size()
	}
	before := written()

	others := filepath.Join(disk, "others")
	free, _ := space(t, disk)
	allocateFile(t, others, free)
	eventually(t, "the broker has seen that the disk is full", func() error {
		// Larger messages could fill the segment, and a pause can be refused while the next one is being allocated.
		if _, err := f.p.Send(within(t), &client.Message{Topic: "t", Body: []byte("x")}); !errors.Is(err, client.ErrStoreFull) {
			return fmt.Errorf("a send ended with %v", err)
		}
		return nil
	})
	at(t, b, "", "group", "pause", "g")
	at(t, b, "", "group", "resume", "g")
	settle(t, holder, held, got)
	awaitText(t, "the log of actions cannot be written", b.LastLines)
	if list, _ := listedActions(t, b); len(list) != 4 || list[0].Action != "group resume" || list[1].Action != "group pause" || written() != before {
		t.Errorf("on a full disk: %+v, %d bytes written", list, written()-before)
	}

	if err := os.Remove(others); err != nil {
		t.Fatal(err)
	}
	awaitStat(t, c, "actions_logged", 4)
	awaitStat(t, c, "actions_lost", 0)
	if n := strings.Count(b.LastLines(), "the log of actions cannot be written"); n != 1 || written() == before {
		t.Errorf("%d lines about it:\n%s", n, b.LastLines())
	}
}

// Who did it stands before what is as long as the options of a command, and requests that are one line are counted
// there.
func TestTableOfActions(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	c, err := client.Dial(within(t), b.Addr, client.Options{ClientInfo: "cleaner"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 3 {
		if err := admin.DeleteTopic(within(t), c, "gone"); !errors.Is(err, client.ErrTopicNotFound) {
			t.Fatal(err)
		}
	}
	row := regexp.MustCompile(`(?m)^WHEN .* RESULT +BY +ABOUT\n.* topic delete  gone   -      0         TOPIC_NOT_FOUND  cleaner, 127\.0\.0\.1:\d+  3 requests$`)
	if text := at(t, b, "", "actions").stdout; !row.MatchString(text) {
		t.Errorf("as a table:\n%s", text)
	}
}
