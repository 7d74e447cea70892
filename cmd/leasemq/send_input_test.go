package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// oneQueue starts a broker with the topic t, which has one queue.
func oneQueue(t *testing.T) *simulatedBroker {
	t.Helper()
	b := newBroker(t)
	at(t, b, "", "topic", "create", "t", "--queues", "1")
	return b
}

func saved(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// popAll returns the bodies that are ready for a new group.
func popAll[B anyBroker](t *testing.T, b B, group string) string {
	t.Helper()
	return at(t, b, "", "pop", "--topic", "t", "--group", group, "--create", "--until-empty").stdout
}

// A file with a fault sends nothing, so that the mended one sends everything once.
func TestFileWithAFaultSendsNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		for _, c := range []struct {
			format, text, says string
			more               []string
		}{
			{"jsonl", "{\"body\":\"1\"}\n{\"body\":\"2\"}\n{\"boddy\":\"3\"}\n", "line 3: ", nil},
			{"jsonl", "{}\n{\"key\":\"" + strings.Repeat("k", 256) + "\"}\n", "line 2: ", nil},
			{"jsonl", "{}\n{\"delay\":\"9000h\"}\n", "line 2: ", nil},
			{"csv", "body\n1\n2,3\n", "line 3: ", nil},
			{"lines", "1\n" + strings.Repeat("x", 17<<20), "line 2 ", nil},
			{"csv", "key,body,properties.amount\na,x,1\nTotal,,1\n", `line 3: the row "Total"`, nil},
			{"csv", "key,body,properties.amount\n,,$\na,x,1\n", `line 2: the row "$"`, nil},
			{"lines", "1\r2\r", "line 1: ", nil},
			{"lines", "1\n2\n\xfc\n", "line 3: the input is not UTF-8", nil},
			{"lines", "1\n2\n", "line 2: ", []string{"--unique-key", "u"}},
		} {
			name := saved(t, c.text)
			args := append([]string{"send", "--topic", "t", "--file", name, "--format", c.format, "--addr", b.Addr}, c.more...)
			r := leasemq(t, nil, args...)
			if r.code != exitError || !strings.Contains(r.stderr, name+": "+c.says) || !strings.Contains(r.stderr, "nothing was sent") {
				t.Errorf("%s %.60q: exit code %d, %.300s", c.format, c.text, r.code, r.stderr)
			}
		}
		if got := popAll(t, b, "g"); got != "" {
			t.Errorf("stored is %.100q", got)
		}
	})
}

// Standard input that is a file is one, too; it is read from where it stands, and left at its end.
func TestStandardInputFromAFile(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		file, err := os.Open(saved(t, "skipped\n1\r\n2\r\n\r\n"))
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		if _, err := file.Seek(int64(len("skipped\n")), 0); err != nil {
			t.Fatal(err)
		}
		if r := leasemq(t, file, "send", "--topic", "t", "--addr", b.Addr); r.code != exitOK {
			t.Fatal(r.stderr)
		}
		if got := popAll(t, b, "g"); got != "1\n2\n" {
			t.Errorf("stored is %q", got)
		}
		if n, err := file.Read(make([]byte, 1)); n != 0 {
			t.Errorf("%d bytes are left for the next command, %v", n, err)
		}
	})
}

// \r stays where not every line of a file has it, and standard error says so.
func TestMixedLineEnds(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		r := at(t, b, "", "send", "--topic", "t", "--file", saved(t, "1\r\n2\n3\r\n"))
		if !strings.Contains(r.stderr, "2 of 3 lines end in \\r\\n") {
			t.Errorf("says %q", r.stderr)
		}
		at(t, b, "", "send", "--topic", "t", "--raw", "--file", saved(t, "4\r\n\n"))
		if got := popAll(t, b, "g"); got != "1\r\n2\n3\r\n4\r\n\n" {
			t.Errorf("stored is %q", got)
		}
	})
}

// A send that was broken off names the line to go on with; then every message is there once.
func TestBrokenOffSendGoesOn(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		const good = "{\"body\":\"1\"}\n\n{\"body\":\"2\"}\n{\"body\":\"3\"}\n{\"body\":\"4\"}\n"
		send := []string{"send", "--topic", "t", "--format", "jsonl", "-o", "json", "--addr", b.Addr}
		r := leasemq(t, strings.NewReader(strings.Replace(good, `"3"`, `"3`, 1)), send...)
		if r.code != exitError || !strings.Contains(r.stderr, "--from-line 4\n") || object(t, r.stdout)["next_line"] != 4.0 {
			t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		r = leasemq(t, strings.NewReader(good), append(send, "--from-line", "4")...)
		if r.code != exitOK || object(t, r.stdout)["next_line"] != nil {
			t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
		}
		if got := popAll(t, b, "g"); got != "1\n2\n3\n4\n" {
			t.Errorf("stored is %q", got)
		}
	})
}

// What pop prints with -o json can be sent again, and is the same message.
func TestOwnOutputCanBeSent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		input := `{"key_base64":"//4=","tag_base64":"/w==","order_key_base64":"/g==","unique_key_base64":"/Q==","properties":{"a":"1"},"properties_base64":{"/w==":"/g=="},"body_base64":"/w=="}
{"key_base64":"/v8=","tag":"t","order_key":"o","unique_key":"u","body":"text"}
`
		at(t, b, input, "send", "--topic", "t", "--format", "jsonl")
		first := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty", "-o", "json").stdout
		at(t, b, "", "topic", "create", "copy", "--queues", "1")
		at(t, b, first, "send", "--topic", "copy", "--format", "jsonl")
		second := at(t, b, "", "pop", "--topic", "copy", "--group", "g", "--until-empty", "-o", "json").stdout
		inputs, firsts, seconds := strings.Split(input, "\n"), strings.Split(first, "\n"), strings.Split(second, "\n")
		if len(firsts) != 3 || len(seconds) != 3 {
			t.Fatalf("%s\n%s", first, second)
		}
		for i := range 2 {
			was, now, again := object(t, inputs[i]), object(t, firsts[i]), object(t, seconds[i])
			for _, field := range []string{"key", "tag", "order_key", "unique_key", "body"} {
				for _, name := range []string{field, field + "_base64"} {
					if now[name] != was[name] || again[name] != was[name] {
						t.Errorf("%s was %v, is %v, and then %v", name, was[name], now[name], again[name])
					}
				}
			}
		}
		if p, _ := object(t, seconds[0])["properties_base64"].(map[string]any); p["/w=="] != "/g==" {
			t.Errorf("properties came as %s", seconds[0])
		}
	})
}

// Keys that are no text are told apart wherever they are printed.
func TestKeysOfDelayedMessages(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, "{\"key_base64\":\"//4=\",\"delay\":\"1h\"}\n{\"key\":\"größe\",\"delay\":\"2h\"}\n", "send", "--topic", "t", "--format", "jsonl")
		rows := list(t, at(t, b, "", "delay", "list", "--topic", "t", "-o", "json").stdout)
		if len(rows) != 2 || rows[0]["key_base64"] != "//4=" || rows[0]["key"] != nil || rows[1]["key"] != "größe" || rows[1]["key_base64"] != nil {
			t.Errorf("listed as %v", rows)
		}
	})
}

func TestFileWhoseNameSaysThatItIsNotLinesNeedsAFormat(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		for _, x := range []struct {
			name, note string
			more       []string
		}{
			{"orders.csv", "--format csv", nil}, {"orders.JSON", "--format jsonl", nil}, {"notes.txt", "", nil}, {"events.jsonl", "", nil},
			{"scan.pdf", "--format whole", nil}, {"orders.csv", "", []string{"--format", "lines"}},
		} {
			name := filepath.Join(t.TempDir(), x.name)
			if err := os.WriteFile(name, []byte("a\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			r := leasemq(t, nil, append([]string{"--addr", b.Addr, "send", "--topic", "t", "--file", name}, x.more...)...)
			if (r.code == exitUsage) != (x.note != "") || (r.code == exitOK) != (x.note == "") || !strings.Contains(r.stderr, x.note) {
				t.Errorf("%s %v: %q", x.name, x.more, r.stderr)
			}
		}
	})
}

func TestInputWhoseLinesAreNotMessagesSendsNothing(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		var archive bytes.Buffer
		w := gzip.NewWriter(&archive)
		fmt.Fprint(w, "a\nb\n")
		w.Close()
		for input, says := range map[string]string{
			archive.String():                  "--raw",
			"a\x00\n\x00b\x00\n\x00":          "--encoding utf-16le",
			"{\n  \"a\": 1,\n  \"b\": 2\n}\n": "--format whole",
			"\ufeff[\r\n  1\r\n]\r\n":         "--format jsonl",
		} {
			send := []string{"send", "--topic", "t", "--addr", b.Addr}
			fromPipe := leasemq(t, strings.NewReader(input), send...)
			fromFile := leasemq(t, nil, append(send, "--file", saved(t, input))...)
			for _, r := range []result{fromPipe, fromFile} {
				if r.code != exitError || !strings.Contains(r.stderr, "line 1: ") || !strings.Contains(r.stderr, says) {
					t.Errorf("%q: exit code %d, %s", input, r.code, r.stderr)
				}
			}
		}
		if got := popAll(t, b, "g"); got != "" {
			t.Errorf("stored is %q", got)
		}
	})
}

func TestOddLinesAreSentOnRequestOrInTheMiddleOfAPipe(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		at(t, b, "", "send", "--topic", "t", "--raw", "--file", saved(t, "\xff\x00\n"))
		at(t, b, "{\n", "send", "--topic", "t", "--format", "lines")
		at(t, b, "", "send", "--topic", "t", "[")
		wantAll(t, at(t, b, "a\n\xff\nb\n", "send", "--topic", "t").stderr, "not UTF-8 text, the first is line 2")
		if got, want := popAll(t, b, "g"), "\xff\x00\n{\n[\na\n\xff\nb\n"; got != want {
			t.Errorf("stored is %q, not %q", got, want)
		}
	})
}

func TestFromLineBehindTheEnd(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		if r := at(t, b, "a\nb\n", "send", "--topic", "t", "--from-line", "3"); !strings.Contains(r.stderr, "the last message is on line 2") {
			t.Errorf("it says %q", r.stderr)
		}
		if r := at(t, b, "a\nb\n", "send", "--topic", "t", "--from-line", "2"); strings.Contains(r.stderr, "the last message") {
			t.Errorf("it says %q", r.stderr)
		}
	})
}

func TestTextOnTheCommandLine(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		send := func(args ...string) result {
			return leasemq(t, strings.NewReader("not read\n"), append([]string{"send", "--topic", "t", "--addr", b.Addr}, args...)...)
		}
		for _, args := range [][]string{{"hello"}, {"two", "words"}, {"two\nlines\n"}, {`{"key":"k","body":"json"}`, "--format", "jsonl"}, {""}} {
			if r := send(args...); r.code != exitOK || !strings.Contains(r.stderr, "sent 1 message: ") {
				t.Errorf("%q: exit code %d, %s", args, r.code, r.stderr)
			}
		}
		if got, want := popAll(t, b, "g"), "hello\ntwo words\ntwo\nlines\n\njson\n\n"; got != want {
			t.Errorf("stored is %q, not %q", got, want)
		}
		name := saved(t, "a\n")
		if r := send(name); !strings.Contains(r.stderr, "--file "+name) {
			t.Errorf("the name of a file: %q", r.stderr)
		}
		for _, args := range [][]string{
			{"x", "--file", name}, {"x", "--format", "csv"}, {"--raw", "--format", "jsonl"}, {"--encoding", "klingon"}, {"--from-line", "0"}, {"--compress", "gzip"},
		} {
			if r := send(args...); r.code != exitUsage {
				t.Errorf("%q: exit code %d, %s", args, r.code, r.stderr)
			}
		}
	})
}

// Bodies are stored so that consumers in other languages can read them, if that was asked for.
func TestCompressionOfASend(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := oneQueue(t)
		body := strings.Repeat("0123456789", 1000)
		var sizes []int
		for _, compression := range []string{"none", "zstd", "s2"} {
			at(t, b, "", "send", "--topic", "t", "--compress", compression, "--delay", "1h", body)
		}
		for _, row := range list(t, at(t, b, "", "delay", "list", "--topic", "t", "-o", "json").stdout) {
			sizes = append(sizes, int(row["bytes"].(float64)))
		}
		slices.Sort(sizes)
		if len(sizes) != 3 || sizes[1] > 1000 || sizes[2] < len(body) {
			t.Errorf("stored in %v bytes", sizes)
		}
	})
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
			if strings.Contains(input, "\x00") {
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
		wantAll(t, r.stderr, "line 2 looks like a row of totals or units", "line 4 has an empty body",
			"line 6 looks like a row of totals", "sent 4 messages")
		r = at(t, b, "key,body\n"+strings.Repeat("a,\n", 7), "send", "--topic", "t", "--format", "csv")
		wantAll(t, r.stderr, "line 6 has an empty body", "2 more such rows")
		wantAll(t, at(t, b, "key\na\nb\n", "send", "--topic", "t", "--format", "csv").stderr, "no column named body")
		r = at(t, b, `{"body":""}`+"\n"+`{"key":"a"}`+"\n"+`{"body":null}`, "send", "--topic", "t", "--format", "jsonl")
		if wantAll(t, r.stderr, "line 2 has no body", "line 3 has no body"); strings.Contains(r.stderr, "line 1") {
			t.Errorf("a warning about a body that is empty on purpose: %s", r.stderr)
		}
	})
}
