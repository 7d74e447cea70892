package main

import (
	"context"
	"io"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// wantEmptyAfterRemovals runs the commands that a benchmark has suggested, and checks that no topic or group remains.
func wantEmptyAfterRemovals(t *testing.T, b *bench.Child, stderr string) {
	t.Helper()
	for _, line := range regexp.MustCompile(`(?m)^  leasemq (.*)`).FindAllStringSubmatch(stderr, -1) {
		if !strings.Contains(line[1], b.Addr) {
			t.Fatalf("%q would reach another broker", line[0])
		}
		if r := leasemq(t, nil, strings.Fields(strings.ReplaceAll(line[1], "'", ""))...); r.code != exitOK {
			t.Errorf("%s: %+v", line[0], r)
		}
	}
	for _, kind := range []string{"topic", "group"} {
		if left := at(t, b, "", kind, "list", "-o", "json").stdout; left != "[]\n" {
			t.Errorf("a %s remains: %s\nThe benchmark said: %s", kind, left, stderr)
		}
	}
}

func TestBenchSaysWhatItLeavesAndHowToRemoveIt(t *testing.T) {
	t.Parallel()
	for workload, want := range map[string]string{
		"send --messages 1000 --topics 2":                                                      "left 1000 messages in the broker, whose log grew by",
		"send --messages 100 --leases 100":                                                     "left 210 messages",
		"deaths --workers 10 --session-timeout 5m --close-grace 100ms":                         "",
		"consume --messages 100":                                                               "left 100 messages",
		"unread --silent 1 --duration 1ms":                                                     "topic delete bench-live",
		"delay --messages 100 --duration 10ms --size 16 --spread 1h --first 100ms":             "topic delete bench-plain",
		"heartbeat --sessions 1 --connections 1 --pops 1 --interval 1s --duration 4s --rate 1": "topic delete bench ",
	} {
		t.Run(strings.Fields(workload)[0], func(t *testing.T) {
			t.Parallel()
			b := startBroker(t, testdir.New(t), "")
			r := commandLine(t, b, "bench "+workload+" --embedded=false -o json")
			object(t, r.stdout)
			wantAll(t, r.stderr, want)
			wantEmptyAfterRemovals(t, b, r.stderr)
		})
	}
}

func TestBenchLimitsOnlyTheTopicsThatItCreates(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	commandLine(t, b, "topic create orders")
	for topic, limited := range map[string]bool{"orders": false, "bench": true} {
		commandLine(t, b, "bench send --messages 10 --topic "+topic)
		for line := range strings.Lines(commandLine(t, b, "topic list").stdout) {
			if strings.HasPrefix(line, topic+" ") && (strings.Contains(line, "24h") != limited || strings.Contains(line, "expire") != limited) {
				t.Errorf("topic list says: %s", line)
			}
		}
	}
}

func TestBenchWarnsThatRemovalDeletesEarlierMessages(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	commandLine(t, b, "send --topic orders ready")
	commandLine(t, b, "send --topic orders --delay 1h delayed")
	commandLine(t, b, "send --topic orders-new untouched")
	said := commandLine(t, b, "bench send --topic orders --messages 10").stderr
	wantAll(t, said, "left 10 messages", "topic purge orders ", "also deletes 2 messages from before this run")
	if strings.Contains(said, "orders-new") {
		t.Errorf("the advice names a topic that the run has not changed: %s", said)
	}
}

func TestInterruptedBenchSaysWhatItLeaves(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	ctx, interrupt := context.WithCancel(within(t))
	defer interrupt()
	said := make(chan string, 1)
	go func() {
		var stderr strings.Builder
		run(ctx, t, strings.Fields("bench send --rate 100 --batch 1 --duration 1h --addr "+b.Addr), nil, io.Discard, &stderr)
		said <- stderr.String()
	}()
	c := dial(t, b)
	testwait.Until(t, "the first message", func() bool {
		topics, _ := c.ListTopics(ctx)
		return len(topics) > 0 && topics[0].Messages > 0
	})
	interrupt()
	wantEmptyAfterRemovals(t, b, <-said)
}
