package main

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
)

// onScreen runs a command whose output goes to a terminal, and returns what the terminal receives.
func onScreen(t *testing.T, args ...string) string {
	t.Helper()
	person, program := openTerminal(t)
	shown := make(chan []byte)
	go func() {
		text, _ := io.ReadAll(person) // ends with EIO when the other end is closed
		shown <- text
	}()
	code := run(within(t), t, args, strings.NewReader(""), program, program)
	program.Close()
	text := strings.ReplaceAll(string(<-shown), "\r\n", "\n")
	if code != exitOK {
		text += "\n(failed)"
	}
	return text
}

func TestEscapeCodesDoNotReachTheTerminal(t *testing.T) {
	t.Parallel()
	const codes, shown = "\x1b[2J\a\r\u009b", `\x1b[2J\a\r\u009b`
	b := startBroker(t, t.TempDir(), "")
	commandLine(t, b, "topic create t --queues 1")
	line, _ := json.Marshal(map[string]any{
		"body": codes, "key": codes, "tag": codes, "order_key": codes, "properties": map[string]string{codes: codes},
	})
	send := []string{"send", "--topic", "t", "--format", "jsonl", "-o", "json"}
	id := object(t, at(t, b, string(line), append(send, "--unique-key", codes)...).stdout)["id"].(string)
	at(t, b, string(line), send...)
	at(t, b, string(line), append(send, "--delay", "1h")...)
	holdAndReject(t, b, "g", codes, codes)
	at(t, b, "", "group", "key", "g", codes, "--rate", "5")

	for command, want := range map[string]string{
		"peek --topic t": shown, "pop --topic t --group other": shown, "delay list --topic t": shown,
		"dlq list": "[2J", "dlq list --all": shown, "dlq show --group g " + id: shown, "lease list": shown,
		"session list": shown, "group show g": shown, "group keys g": shown, "message show " + id: shown,
		"actions": `\x1b`, "top --once --group g": "g", "peek --topic t -o json": `\u001b`,
		"send --topic t --file " + "\x1b[2J": `\x1b[2J`,
		"log dump --data " + b.Dir:           `\x1b`, "log dump -o json --data " + b.Dir: `\u001b`,
	} {
		args := strings.Fields(command)
		if args[0] != "log" {
			args = append(args, "--addr", b.Addr)
		}
		if text := onScreen(t, args...); strings.ContainsAny(text, "\x1b\a\r\u009b") || !strings.Contains(text, want) {
			t.Errorf("%q shows %q", command, text)
		}
	}
	if log := b.LastLines(); strings.ContainsAny(log, "\x1b\a\r\u009b") {
		t.Errorf("the broker's log has %q", log)
	}

	// A table is escaped wherever it goes. Bodies go unchanged into a pipe or a file.
	wantAll(t, at(t, b, "", "delay", "list", "--topic", "t").stdout, shown)
	wantAll(t, at(t, b, "", "peek", "--topic", "t").stdout, "0\t"+codes+"\n")
	wantAll(t, popAll(t, b, "piped"), codes+"\n")
}
