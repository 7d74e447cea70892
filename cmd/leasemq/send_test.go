package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func TestSendProperty(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, `{"properties":{"a":"own"}}`+"\n{}\n", "send", "--topic", "t", "--format", "jsonl",
			"--property", "a=b", "--property", "c=d=e,f")
		wantAll(t, at(t, b, "", "peek", "--topic", "t", "-o", "json").stdout,
			`{"a":"own","c":"d=e,f"}`, `{"a":"b","c":"d=e,f"}`)
		fails(t, exitUsage, "NAME=VALUE", "send", "--topic", "t", "--property", "a", "x")
		fails(t, exitUsage, "twice", "send", "--topic", "t", "--property", "a=1", "--property", "a=2", "x")
	})
}

func TestSendNamesDuplicates(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		first := object(t, at(t, b, "", "send", "--topic", "t", "--unique-key", "u", "-o", "json", "x").stdout)
		r := at(t, b, "", "send", "--topic", "t", "--unique-key", "u", "-o", "json", "y")
		says := fmt.Sprint("a duplicate of message ", first["id"])
		wantAll(t, r.stderr, says)
		if first["duplicates"] != 0.0 || object(t, r.stdout)["duplicates"] != 1.0 || strings.Contains(r.stderr, "sent 1") {
			t.Errorf("%v, then %+v", first, r)
		}
		r = at(t, b, "unique_key,body\nv,1\nu,2\nv,3\n", "send", "--topic", "t", "--format", "csv")
		wantAll(t, r.stderr, "2 of them were not stored", "line 3, "+says)
	})
}

// A message that is sent twice with one unique key is there once. More lines with one key are refused unsent.
func TestSendReplacesADelayedJob(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "unique_key,replace,body\na,,first\na,true,last\nb,false,first\n", "send", "--topic", "t", "--format", "csv", "--delay", "1s")
		at(t, b, "last", "send", "--topic", "t", "--unique-key", "b", "--replace", "--delay", "2s")
		const needsKey = "SEND: INVALID: a message needs a unique key"
		r := leasemq(t, nil, "send", "--topic", "t", "--replace", "--addr", b.Addr, "no key")
		if r.code == 0 || !strings.Contains(r.stderr, "leasemq: "+needsKey) || strings.Contains(r.stderr, "line 1") {
			t.Errorf("a text without a key: exit code %d, %s", r.code, r.stderr)
		}
		r = leasemq(t, strings.NewReader("no key\n"), "send", "--topic", "t", "--replace", "--addr", b.Addr)
		if r.code == 0 || !strings.Contains(r.stderr, "leasemq: line 1: "+needsKey) {
			t.Errorf("a line without a key: exit code %d, %s", r.code, r.stderr)
		}
		time.Sleep(3 * time.Second)
		if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; got != "last\nlast\n" {
			t.Errorf("the jobs are %q", got)
		}
	})
}

func TestSendWithUniqueKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		for range 2 {
			at(t, b, "hello\n", "send", "--topic", "t", "--unique-key", "order-1")
		}
		at(t, b, "\n"+`{"body":"again"}`+"\n\n", "send", "--topic", "t", "--format", "jsonl", "--unique-key", "order-1")
		r := leasemq(t, strings.NewReader("one\ntwo\n"), "send", "--topic", "t", "--unique-key", "order-2", "--addr", b.Addr)
		if r.code != exitError || !strings.Contains(r.stderr, "one message") {
			t.Errorf("two lines: exit code %d, %s", r.code, r.stderr)
		}
		at(t, b, "", "send", "--topic", "t", "--unique-key", "order-3") // no line, no message
		rows := strings.Split(strings.TrimSpace(at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "-o", "json").stdout), "\n")
		if m := object(t, rows[0]); len(rows) != 1 || m["unique_key"] != "order-1" || m["body"] != "hello" {
			t.Errorf("stored is %v", rows)
		}
	})
}

// TestSendInvisible: each message has leases of the length that its line names, or else the command, and lease list and
// message show tell what is left of them. What pop has printed asks for the same when it is sent again.
func TestSendInvisible(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "orders", "--queues", "1")
		at(t, b, `{"body":"a","invisible":"2h"}`+"\n"+`{"body":"b"}`, "send", "--topic", "orders", "--format", "jsonl", "--invisible", "10m")
		at(t, b, "c", "send", "--topic", "orders")
		printed := at(t, b, "", "pop", "--topic", "orders", "--group", "copier", "--max", "1", "-o", "json").stdout
		at(t, b, printed, "send", "--topic", "orders", "--format", "jsonl")

		s, err := dial(t, b).Register(t.Context(), "billing", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pop(t.Context(), client.PopOptions{Topic: "orders", Max: 4}); err != nil {
			t.Fatal(err)
		}
		var leases []leaseLine
		if err := json.Unmarshal([]byte(at(t, b, "", "lease", "list", "--group", "billing", "-o", "json").stdout), &leases); err != nil {
			t.Fatal(err)
		}
		longest := []float64{7200, 600, 30, 7200} // seconds
		if len(leases) != len(longest) {
			t.Fatalf("%d leases", len(leases))
		}
		for i, l := range leases {
			if l.LeftS > longest[i] || l.LeftS < longest[i]/2 {
				t.Errorf("the lease of message %d ends in %v s, not in %v", i, l.LeftS, longest[i])
			}
		}
		if shown := at(t, b, "", "message", "show", leases[0].ID).stdout; !strings.Contains(shown, "  2h0m0s  ") && !strings.Contains(shown, "  1h59m") {
			t.Errorf("message show does not tell how long the lease lasts:\n%s", shown)
		}
	})
}

// The trace context of the environment travels with what send sends. Messages that have one keep it.
func TestSendPassesTheTraceOn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const parent, other = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "00-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-bbbbbbbbbbbbbbbb-00"
		b := newBroker(t)
		many := make(map[string]string)
		for i := range 64 {
			many[fmt.Sprint("p", i)] = "v"
		}
		full, err := json.Marshal(map[string]any{"properties": many})
		if err != nil {
			t.Fatal(err)
		}
		for i, x := range []struct {
			parent, state, line string
			want                map[string]string
		}{
			{parent, "a=b", `{"properties":{"shop":"3"}}`, map[string]string{"shop": "3", "traceparent": parent, "tracestate": "a=b"}},
			{parent, "", `{}`, map[string]string{"traceparent": parent}},
			{parent, "a=b", `{"properties":{"traceparent":"` + other + `"}}`, map[string]string{"traceparent": other}},
			{parent, strings.Repeat("a", 17<<10), `{}`, nil}, // no room
			{parent, "", string(full), many},
			{"nonsense", "a=b", `{}`, nil},
			{"", "a=b", `{}`, nil},
		} {
			setenv(t, "TRACEPARENT", x.parent)
			setenv(t, "TRACESTATE", x.state)
			topic := fmt.Sprint("jobs", i)
			at(t, b, x.line+"\n", "send", "--topic", topic, "--format", "jsonl")
			var got storedLine
			if err := json.Unmarshal([]byte(at(t, b, "", "peek", "--topic", topic, "-o", "json").stdout), &got); err != nil {
				t.Fatal(err)
			}
			if fmt.Sprint(got.Properties) != fmt.Sprint(x.want) {
				t.Errorf("TRACEPARENT %q, TRACESTATE %.20q, %.60s: the message has %v, want %v", x.parent, x.state, x.line, got.Properties, x.want)
			}
			var shown messagejson.Status
			if err := json.Unmarshal([]byte(at(t, b, "", "message", "show", got.ID, "-o", "json").stdout), &shown); err != nil {
				t.Fatal(err)
			}
			text := at(t, b, "", "message", "show", got.ID).stdout
			if parent, ok := x.want["traceparent"]; fmt.Sprint(shown.Properties) != fmt.Sprint(x.want) || strings.Contains(text, "\nproperty  traceparent="+parent+"\n") != ok {
				t.Errorf("message show has %v, and as a text\n%s", shown.Properties, text)
			}
		}
	})
}

func TestSendWarnsOfAKeyThatAnOrderedGroupIgnores(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		warnings := func(topic, flag string) int {
			return strings.Count(at(t, b, "1\n2\n3\n", "send", "--topic", topic, flag, "k").stderr, "use --order-key")
		}
		at(t, b, "", "group", "create", "g", "--ordered")
		if n := warnings("jobs", "--key"); n != 1 {
			t.Errorf("%d warnings before the first pop of the group", n)
		}
		at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if n := warnings("jobs", "--key"); n != 1 {
			t.Errorf("%d warnings for the topic of the group", n)
		}
		if n := warnings("jobs", "--order-key") + warnings("other", "--key"); n != 0 {
			t.Errorf("%d warnings with an order key, or for another topic", n)
		}
	})
}

func TestSendGivesUpOnlyIfTheBrokerAnswersNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t")
		send := func() result {
			b.server.Hold(brokertest.ToClients, protocol.OpSend)
			defer time.AfterFunc(20*time.Second, func() { b.server.Pass(brokertest.ToClients, protocol.OpSend) }).Stop()
			return leasemq(t, nil, "send", "--topic", "t", "--timeout", "3s", "--addr", b.Addr, "x")
		}
		if r := send(); r.code != 0 {
			t.Errorf("a slow send: exit code %d, %s", r.code, r.stderr)
		}
		b.server.Hold(brokertest.ToClients, protocol.OpPeek)
		if r := send(); r.code != exitOutcomeUnknown || !strings.Contains(r.stderr, "has not answered within 3s") {
			t.Errorf("a stalled broker: exit code %d, %s", r.code, r.stderr)
		}
	})
}

func TestLineThatCannotBeSent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		send := func(input string, args ...string) result {
			return leasemq(t, strings.NewReader(input), append([]string{"send", "--topic", "t", "--addr", b.Addr}, args...)...)
		}
		r := send("one\n" + strings.Repeat("x", 17<<20) + "\nthree\n")
		if r.code != exitError || !strings.Contains(r.stderr, "line 2 is longer than") || !strings.Contains(r.stderr, "sent 1 message: ") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
		r = send("{\"body\":\"two\"}\n{\"boddy\":\"\"}\n", "--format", "jsonl")
		if r.code != exitError || !strings.Contains(r.stderr, "line 2: ") || !strings.Contains(r.stderr, "boddy") {
			t.Errorf("exit code %d, %s", r.code, r.stderr)
		}
		r = send("never\n", "--queue", "7", "-o", "json")
		if r.code != exitUsage || object(t, r.stdout)["failed"] != 1.0 {
			t.Errorf("exit code %d, %s %s", r.code, r.stdout, r.stderr)
		}
		if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; got != "one\ntwo\n" {
			t.Errorf("stored is %q", got)
		}
	})
}

// A signal ends a send whose input is silent; what was read before is acknowledged.
func TestInterruptedSend(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		input, feed := io.Pipe()
		defer feed.Close()
		ctx, interrupt := context.WithCancel(context.Background())
		go func() {
			io.WriteString(feed, "x\ny") // returns when both were read; y waits for the end of its line
			interrupt()
		}()
		var stdout, stderr strings.Builder
		code := run(ctx, t, []string{"send", "--topic", "t", "--addr", b.Addr}, input, &stdout, &stderr)
		if code != exitError || !strings.Contains(stderr.String(), "interrupted") {
			t.Errorf("exit code %d, %s", code, stderr.String())
		}
	})
}

// Answers in any order: the line to go on with is that of the first message that is not stored.
func TestProgressOfASend(t *testing.T) {
	t.Parallel()
	seed := testsize.Seed()
	random := rand.New(rand.NewPCG(seed, 0))
	var p progress
	const messages = 500
	var open []int // numbers; the line of number n is 2n+1
	stored := make([]bool, messages)
	for begun := 0; begun < messages || len(open) > 0; {
		if begun < messages && (len(open) == 0 || random.IntN(2) == 0) {
			if n := p.begin(2*begun + 1); n != begun {
				t.Fatalf("seed %d: message %d has number %d", seed, begun, n)
			}
			open = append(open, begun)
			begun++
		} else {
			i := random.IntN(len(open))
			stored[open[i]] = true
			p.stored(open[i])
			open = append(open[:i], open[i+1:]...)
		}
		want, ahead := 2*begun, 0
		for n := begun - 1; n >= 0; n-- {
			if !stored[n] {
				want = 2*n + 1
			}
		}
		for n := range begun {
			if stored[n] && 2*n+1 > want {
				ahead++
			}
		}
		if line, more := p.next(); line != want || more != ahead {
			t.Fatalf("seed %d: go on at line %d with %d stored behind it, not %d with %d", seed, line, more, want, ahead)
		}
	}
}
