package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func wantAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

func TestSendWholeInput(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		for i, input := range []string{
			"{\r\n  \"order\": 7\r\n}\r\n", "\x89PNG\r\n\x1a\n\x00\x00", "<?xml version=\"1.0\"?>\n<a/>\n", "\x1f\x8b\n\x00",
			"\xff\xfe\n\xd8",
		} {
			topic := fmt.Sprint("whole", i)
			r := at(t, b, "", "send", "--topic", topic, "--file", saved(t, input), "--format", "whole")
			at(t, b, input, "send", "--topic", topic, "--format", "whole")
			got := at(t, b, "", "pop", "--topic", topic, "--group", "g", "--until-empty").stdout
			if got != input+"\n"+input+"\n" || strings.Contains(r.stderr, "--format") {
				t.Errorf("%q came out as %q\n%s", input, got, r.stderr)
			}
			if i < 4 {
				r = leasemq(t, strings.NewReader(input), "send", "--topic", "t", "--addr", b.Addr)
				wantAll(t, r.stderr, "--format whole")
			}
		}
		if r := at(t, b, "{\"a\":1}\n[INFO] b\n{\n", "send", "--topic", "t"); strings.Contains(r.stderr, "--format") {
			t.Errorf("a warning about ordinary lines: %s", r.stderr)
		}
		r := leasemq(t, bytes.NewReader(make([]byte, 17<<20)), "send", "--topic", "t", "--format", "whole", "--addr", b.Addr)
		if r.code != exitError || !strings.Contains(r.stderr, "the limit of one message") {
			t.Errorf("too long: %+v", r)
		}
	})
}

func TestSendWarnsOfOddRows(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		const table = "key,body\n(id),(text)\na,1\nb,\nkey,body\nTotal,3\n"
		r := at(t, b, "", "send", "--topic", "t", "--format", "csv", "--file", saved(t, table))
		wantAll(t, r.stderr, "line 2 looks like a row of units", "line 4 has an empty body", "line 5 repeats",
			"line 6 looks like a row of totals")
		r = at(t, b, "key,body\n"+strings.Repeat("a,\n", 7), "send", "--topic", "t", "--format", "csv")
		wantAll(t, r.stderr, "line 6 has an empty body", "2 more such rows")
		wantAll(t, at(t, b, "key\na\nb\n", "send", "--topic", "t", "--format", "csv").stderr, "no column named body")
		r = at(t, b, `{"body":""}`+"\n"+`{"key":"a"}`+"\n"+`{"body":null}`, "send", "--topic", "t", "--format", "jsonl")
		if wantAll(t, r.stderr, "line 2 has no body", "line 3 has no body"); strings.Contains(r.stderr, "line 1") {
			t.Errorf("a warning about a body that is empty on purpose: %s", r.stderr)
		}
	})
}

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

func TestCreateAndDeleteCanBeRepeated(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		for _, kind := range []string{"topic", "group"} {
			wantAll(t, at(t, b, "", kind, "create", "x", "--if-not-exists").stdout, "x created")
			wantAll(t, at(t, b, "", kind, "create", "x", "--if-not-exists").stdout, "x exists")
			fails(t, exitError, "exists", kind, "create", "x", "--addr", b.Addr)
			wantAll(t, at(t, b, "", kind, "delete", "x", "--if-exists").stdout, "x deleted")
			wantAll(t, at(t, b, "", kind, "delete", "x", "--if-exists").stdout, "x not found")
		}
		at(t, b, "", "group", "create", "g")
		at(t, b, "", "group", "create", "g", "--if-not-exists", "--topic", "t")
		wantAll(t, at(t, b, "", "group", "show", "g").stdout, "\nt ")
	})
}

func TestCommandsShareOneTimeParser(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, "", "send", "--topic", "t", "x")
		popAll(t, b, "g")
		for _, to := range []string{"2h", "2h ago", "2020-12-27 18:00 UTC", "2020-12-27 18:00 +01:00"} {
			wantAll(t, at(t, b, "", "group", "reset", "g", "--to", to, "--dry-run").stdout, "1 message comes again")
			wantAll(t, at(t, b, "", "actions", "--since", to).stdout, "topic create")
		}
		at(t, b, "", "send", "--topic", "t", "--at", "in 2h", "x")
		wantAll(t, at(t, b, "", "delay", "list", "--topic", "t", "--from", "1h").stderr, "1 of 1")
		wantAll(t, at(t, b, "", "delay", "list", "--topic", "t", "--from", "3h").stderr, "0 of 1")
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

func TestRestoreNamesCompression(t *testing.T) {
	simulate(t, func(t *testing.T) {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		w.Write([]byte(at(t, oneQueue(t), "", "backup", "-").stdout))
		w.Close()
		r := leasemq(t, &packed, "restore", "-", "--data", filepath.Join(t.TempDir(), "data"))
		if r.code != exitError || !strings.Contains(r.stderr, "compressed with gzip") {
			t.Errorf("%+v", r)
		}
	})
}
