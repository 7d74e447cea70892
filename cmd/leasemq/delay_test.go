package main

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// sendDelayed sends one message and returns the name that was printed for it; none: it is visible now.
func sendDelayed(t *testing.T, addr, body string, args ...string) string {
	t.Helper()
	r := leasemq(t, strings.NewReader(body), append([]string{"send", "--topic", "t", "--addr", addr}, args...)...)
	if r.code != exitOK {
		t.Fatalf("send %q: exit code %d, %s", args, r.code, r.stderr)
	}
	return strings.TrimSpace(r.stdout)
}

func TestDelayedMessagesFromTheShell(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "t", "--queues", "1")
		at(t, b, "", "topic", "create", "other")
		now := time.Now()
		level := sendDelayed(t, b.Addr, "level", "--delay-level", "18")
		day := sendDelayed(t, b.Addr, "day", "--at", now.Add(24*time.Hour).Format(time.RFC3339))
		hour := sendDelayed(t, b.Addr, "hour", "--delay", "1h")
		week := sendDelayed(t, b.Addr, "week", "--at", strconv.FormatInt(now.Add(7*24*time.Hour).UnixMilli(), 10))
		if name := sendDelayed(t, b.Addr, "past", "--at", "2020-01-01 12:00"); name != "" {
			t.Errorf("a message of the past has the name %q, and is visible", name)
		}
		if name := sendDelayed(t, b.Addr, "late", "--delay", "-1d", "--topic", "late"); name != "" {
			t.Errorf("a message with a negative delay has the delayed id %q", name)
		}

		listed := func() (names []string) {
			var rows []delayedRow
			if err := json.Unmarshal([]byte(at(t, b, "", "delay", "list", "--topic", "t", "-o", "json").stdout), &rows); err != nil {
				t.Fatal(err)
			}
			for _, r := range rows {
				names = append(names, r.ID)
			}
			return names
		}
		same := func(want ...string) {
			t.Helper()
			if got := listed(); strings.Join(got, " ") != strings.Join(want, " ") {
				t.Fatalf("listed are %q, not %q", got, want)
			}
		}
		same(hour, level, day, week)
		if r := at(t, b, "", "delay", "list", "--topic", "t", "--max", "1"); !strings.Contains(r.stdout, hour) || !strings.Contains(r.stderr, "1 of 4 delayed messages of t") {
			t.Errorf("%s %s", r.stdout, r.stderr)
		}

		if r := at(t, b, "", "delay", "recall", "--topic", "t", level); r.stdout != level+"  recalled\n" {
			t.Errorf("%q", r.stdout)
		}
		moved, _, _ := strings.Cut(at(t, b, "", "delay", "reschedule", "--topic", "t", hour, "--at", now.Add(48*time.Hour).Format(time.RFC3339)).stdout, " ")
		same(day, moved, week)
		b.crash()
		b.start()
		same(day, moved, week)
		at(t, b, "", "delay", "reschedule", "--topic", "t", day, "--delay", "0")

		for _, c := range []struct {
			args string
			code int
			says string // on both outputs together
		}{
			{"delay recall --topic t " + level, exitError, "NOT_PENDING: The delayed message was recalled, rescheduled or replaced"},
			{"delay recall --topic t " + hour, exitError, "was recalled, rescheduled or replaced"},
			{"delay reschedule --delay 1s --topic t " + level, exitError, "leasemq: RESCHEDULE: NOT_PENDING: The delayed"},
			{"delay recall --topic other " + week, exitError, "INVALID"},
			{"delay recall --topic t " + week[:len(week)-1] + "f", exitError, "HANDLE_NOT_FOUND"},
			{"delay recall --topic t nonsense", exitUsage, "nonsense"},
			{"delay recall --topic t", exitUsage, "by their IDs"},
			{"delay list", exitUsage, `"topic" not set`},
			{"delay list --topic nowhere", exitError, "TOPIC_NOT_FOUND"},
			{"delay reschedule --topic t " + week, exitUsage, "delay at"},
			{"send --topic t --delay-level 19", exitUsage, "1 to 18"},
			{"send --topic t --delay-level -1", exitUsage, "1 to 18"},
			{"send --topic t --delay soon", exitUsage, "a duration like"},
			{"send --topic t --delay 9000h", exitUsage, "365 days"},
			{"send --topic t --delay 999999999h", exitUsage, "a duration like"},
			{"send --topic t --at 2099-01-01T00:00:00Z", exitUsage, "365 days"},
			{"send --topic t --at 9223372036854775807", exitUsage, "365 days"},
			{"send --topic t --at tomorrow", exitUsage, "a time like"},
			{"send --topic t --at=", exitUsage, "a time like"},
			{"send --topic t --delay-level 0", exitUsage, "1 to 18"},
			{"delay reschedule --at= --topic t " + week, exitUsage, "a time like"},
			{"delay reschedule --at 1999-12-24 --topic t " + week, exitUsage, "--delay 0"},
			{"send --topic t --delay 1s --delay-level 1", exitUsage, "none of the others"},
		} {
			r := leasemq(t, strings.NewReader("x"), append(strings.Fields(c.args), "--addr", b.Addr)...)
			if r.code != c.code || !strings.Contains(r.stdout+r.stderr, c.says) {
				t.Errorf("leasemq %s: exit code %d, not %d; %q in %s%s", c.args, r.code, c.code, c.says, r.stdout, r.stderr)
			}
		}
		same(moved, week)

		if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--await", "10s", "--max", "2").stdout; got != "past\nday\n" {
			t.Errorf("visible are %q", got)
		}
		late := leasemq(t, nil, "delay", "recall", "--topic", "t", day, "--addr", b.Addr)
		if late.code != exitError || !strings.Contains(late.stdout, "NOT_PENDING") {
			t.Errorf("a message that was moved, under its old name: %s%s", late.stdout, late.stderr)
		}
		stats := object(t, at(t, b, "", "delay", "stats", "-o", "json").stdout)
		if stats["delay_pending"] != 2.0 || stats["delay_delivered"] != 1.0 || stats["delay_loops_live"] != 1.0 {
			t.Errorf("%v", stats)
		}
	})
}

// TestNamesOfDelayedMessagesComeWithTheirAnswers: the input has not ended, and what was acknowledged is named already, so that a killed command leaves no message
// that nobody can take back.
func TestNamesOfDelayedMessagesComeWithTheirAnswers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, format := range []string{"text", "json"} {
			input, feed := io.Pipe()
			output, stdout := io.Pipe()
			ended := make(chan int, 1)
			go func() {
				ended <- run(context.Background(), t, []string{"send", "--topic", "t", "--delay", "1h", "--addr", b.Addr, "-o", format}, input, stdout, io.Discard)
				stdout.Close()
			}()
			if _, err := io.WriteString(feed, "x\n"); err != nil {
				t.Fatal(err)
			}
			lines := bufio.NewScanner(output)
			if !lines.Scan() {
				t.Fatal("nothing was printed")
			}
			name := lines.Text()
			if format == "json" {
				name = object(t, name)["delayed"].(string)
			}
			at(t, b, "", "delay", "recall", "--topic", "t", name)
			feed.Close()
			for lines.Scan() { // the summary
			}
			if code := <-ended; code != exitOK {
				t.Errorf("exit code %d", code)
			}
		}
	})
}

// Seconds, as date +%s prints them, are no milliseconds of 1970. What is past is delivered at once, with a word about
// it.
func TestUnixSecondsFromTheShell(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		tomorrow := time.Now().Add(24 * time.Hour).Truncate(time.Second).UTC()
		id := strings.TrimSpace(at(t, b, "x\n", "send", "--topic", "t", "--at", strconv.FormatInt(tomorrow.Unix(), 10)).stdout)
		due := func(from time.Time) string {
			t.Helper()
			rows := list(t, at(t, b, "", "delay", "list", "--topic", "t", "--from", strconv.FormatInt(from.Unix(), 10), "-o", "json").stdout)
			if len(rows) == 0 {
				return ""
			}
			return rows[0]["due"].(string)
		}
		if got := due(tomorrow); got != tomorrow.Format(time.RFC3339) {
			t.Errorf("due is %q, not %v", got, tomorrow)
		}
		if got := due(tomorrow.Add(time.Second)); got != "" {
			t.Errorf("listed from a second later on: %s", got)
		}
		later := tomorrow.Add(time.Hour)
		at(t, b, "", "delay", "reschedule", "--topic", "t", id, "--at", strconv.FormatInt(later.Unix(), 10))
		if got := due(tomorrow); got != later.Format(time.RFC3339) {
			t.Errorf("after reschedule due is %q, not %v", got, later)
		}
		for typed, understood := range map[string]string{"2020-01-01T12:00:00Z": "2020-01-01T", "1600000000": "2020-09-13T"} {
			if r := at(t, b, "x\n", "send", "--topic", "t", "--at", typed); !strings.Contains(r.stderr, "--at "+typed+" is "+understood) || !strings.Contains(r.stderr, "ready at once") {
				t.Errorf("--at %s says %q", typed, r.stderr)
			}
		}
		if r := at(t, b, "x\n", "send", "--topic", "t", "--at", strconv.FormatInt(time.Now().Unix(), 10)); strings.Contains(r.stderr, "past") {
			t.Errorf("a time of this second: %s", r.stderr)
		}
		now := time.Now()
		next := now.Add(-time.Hour).Format("15:04") // tomorrow, mostly
		if r := at(t, b, "x\n", "send", "--topic", "t", "--at", next); !strings.Contains(r.stderr, "--at "+next+" is 20") || strings.TrimSpace(r.stdout) == "" {
			t.Errorf("--at %s at %v says %q and prints %q", next, now, r.stderr, r.stdout)
		}
	})
}

// A name that could not be printed is an error, also when the input has ended by then.
func TestNamesThatCannotBePrinted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		nobody, stdout := io.Pipe()
		nobody.Close()
		var stderr strings.Builder
		code := run(context.Background(), t, []string{"send", "--topic", "t", "--delay", "1h", "--addr", b.Addr, "x"}, nil, stdout, &stderr)
		if code != exitError || strings.Count(stderr.String(), "could not be printed; delay list shows them") != 1 {
			t.Errorf("exit code %d, %s", code, stderr.String())
		}
	})
}

// TestDelayListOfMoreThanAPage: --max may be more than a request has, also of messages that are due at the same moment.
func TestDelayListOfMoreThanAPage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, strings.Repeat("x\n", 3000), "send", "--topic", "jobs", "--at", time.Now().Add(time.Hour).Format(time.RFC3339), "--file", "-")
		for most, want := range map[string]int{"2500": 2500, "5000": 3000} {
			r := at(t, b, "", "delay", "list", "--topic", "jobs", "--max", most, "-o", "json")
			var rows []struct{ ID string }
			if err := json.Unmarshal([]byte(r.stdout), &rows); err != nil {
				t.Fatal(err)
			}
			ids := map[string]bool{}
			for _, row := range rows {
				ids[row.ID] = true
			}
			if len(rows) != want || len(ids) != want {
				t.Errorf("--max %s: %d rows, %d messages, want %d", most, len(rows), len(ids), want)
			}
		}
	})
}

func TestDelayedMessagesAreRecalledByTagOrOrderKey(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(input, args string, more ...string) result {
			return at(t, b, input, append(strings.Fields(args), more...)...)
		}
		run(numbers(1100), "send --topic orders --delay 1h --tag acme --order-key", "it's") // more than a page
		run("kept\n", "send --topic orders --delay 1h --tag acme --order-key other")
		run("calendar\n", "send --topic orders --at 12:30 --tag shop --order-key", "it's")
		run("", "group create billing --topic orders")
		const advice = `1101 matching delayed messages of orders; to recall for all groups, run: ` +
			`leasemq delay recall --topic orders --order-key 'it'\''s'`
		if r := run("", "message cancel --group billing --order-key", "it's"); !strings.Contains(r.stderr, advice) {
			t.Errorf("message cancel: %+v", r)
		}
		if rows := list(t, run("", "delay list --topic orders --tag shop -o json").stdout); len(rows) != 1 {
			t.Errorf("delay list: %v", rows)
		}
		recall := []string{"--addr", b.Addr, "delay", "recall", "--topic", "orders"}
		for args, says := range map[string]string{
			"": "either by their IDs", "--tag acme ID": "either by their IDs", "--tag acme --order-key=": "needs a value",
			"--dry-run ID": "need --tag", "--tag " + strings.Repeat("x", 256): "256 bytes",
		} {
			fails(t, exitUsage, says, append(recall, strings.Fields(args)...)...)
		}
		for _, x := range [][2]string{
			{"--tag acme --order-key it's --dry-run", "1100 delayed messages of orders match\n"},
			{"--order-key it's", "recalled 1101 of 1101 delayed messages of orders\n"},
			{"--order-key it's", "0 delayed messages of orders match\n"},
		} {
			if got := run("", "delay recall --topic orders "+x[0]).stdout; got != x[1] {
				t.Errorf("%s: %q, want %q", x[0], got, x[1])
			}
		}
		time.Sleep(61 * time.Minute)
		if got := run("", "pop --topic orders --group billing --until-empty").stdout; got != "kept\n" {
			t.Errorf("billing gets %.100q", got)
		}
	})
}

func TestDelayedJobIsShownWithItsUniqueKey(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "send", "--topic", "t", "--delay", "1h", "--unique-key", "page-7", "edit")
	wantAll(t, at(t, b, "", "delay", "list", "--topic", "t").stdout, "UNIQUE KEY", "page-7")
	wantAll(t, at(t, b, "", "delay", "list", "--topic", "t", "-o", "json").stdout, `"unique_key"`, "page-7")
	wantAll(t, at(t, b, "", "message", "show", "--topic", "t", "--unique-key", "page-7").stdout, "unique key", "page-7", "edit")
}
