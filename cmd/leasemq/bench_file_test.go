package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

func benchFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestBenchSendsTheMessagesOfAFile(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	file := benchFile(t, "orders.jsonl", `{"body":"first order","order_key":"ada","unique_key":"once"}`+"\n"+
		`{"body":"the second order","tag":"refund"}`+"\n")
	const paced = " --rate 100 --duration 100ms --warm-up 0s --producers 1 --consumers 1 --ordered"
	for _, workload := range []string{"send --messages 10", "work --messages 10 --ordered", "e2e" + paced, "sustained" + paced} {
		topic := strings.Fields(workload)[0]
		r := at(t, b, "", strings.Fields("bench "+workload+" -o json --format jsonl --file "+file+" --topic "+topic)...)
		// The bytes are reported only if the broker has stored every message, despite the repeated unique key.
		if report := object(t, r.stdout); report["messages"] != 10.0 || report["log_bytes_per_message"] == nil {
			t.Errorf("%s: %s", workload, r.stdout)
		}
	}
	wantAll(t, at(t, b, "", "peek", "--topic", "send", "-o", "json").stdout, "first order", "ada", "the second order", "refund")
}

func TestBenchCompressesAsTheClientDoesAndCountsTheBytes(t *testing.T) {
	t.Parallel()
	counters := []string{"log_bytes_per_message", "send_wire_bytes_per_message", "consume_wire_bytes_per_message"}
	if runtime.GOOS == "linux" {
		counters = append(counters, "disk_bytes_per_message")
	}
	const size = 4096
	for flag, wantSmaller := range map[string]bool{"": true, " --compression none": false} {
		args := "bench work --embedded --io staged --bodies json --size 4096 --keys 50 --messages 1024 -o json --dir " + testdir.New(t)
		report := object(t, leasemq(t, nil, strings.Fields(args+flag)...).stdout)
		for _, name := range counters {
			if n, _ := report[name].(float64); n < size/8 || n > 2*size || (n < size) != wantSmaller {
				t.Errorf("with %q, %s is %v", flag, name, report[name])
			}
		}
	}
}

func TestBenchRefusesABadFileBeforeItStartsABroker(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ name, content, flags, want string }{
		{"empty.txt", "", "", "empty.txt: the input has no messages"},
		{"table.csv", "body\na\n", "", "needs --format"},
		{"broken.jsonl", "{\"body\":\"a\"}\n{\"body\":}\n", "--format jsonl", "broken.jsonl: line 2"},
		{"delayed.jsonl", `{"body":"a","delay":"1h"}`, "--format jsonl", "line 1: this benchmark cannot send a delayed message"},
		{"tag.jsonl", `{"body":"a","tag":"` + strings.Repeat("x", 300) + `"}`, "--format jsonl", "tag.jsonl: line 1"},
		{"good.txt", "a\n", "--size 100", "do not go with --file"},
	} {
		args := "bench e2e --embedded --dir " + t.TempDir() + "/missing --file " + benchFile(t, x.name, x.content) + " " + x.flags
		if r := leasemq(t, nil, strings.Fields(args)...); r.code == 0 || !strings.Contains(r.stderr, x.want) {
			t.Errorf("%s: exit code %d, %s", x.name, r.code, r.stderr)
		}
	}
}
