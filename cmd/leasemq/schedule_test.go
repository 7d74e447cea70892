package main

import (
	"encoding/json"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestScheduleCommands(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		put := []string{
			"schedule", "put", "leap", "--topic", "reports", "--cron", "30 2 29 2 *", "--zone", "Europe/Berlin", "--skip-if-open",
			"--tag", "t", "--key", "k", "--order-key", "o", "--property", "a=b", "--start-within", "1h", "--invisible", "5m",
		}
		r := at(t, b, "", append(put, "two", "words")...)
		if !regexp.MustCompile(`^schedule leap created; the next tick is at \d+-02-29T02:30:00\+01:00, in `).MatchString(r.stdout) ||
			!strings.Contains(r.stderr, "topic reports did not exist") {
			t.Errorf("%+v", r)
		}
		for _, want := range []string{"updated", "unchanged"} {
			if got := object(t, at(t, b, "\xff\n", append(put, "--file", "-", "-o", "json")...).stdout); got["done"] != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}
		list, err := dial(t, b).Schedules(within(t), "reports")
		want := client.Schedule{Name: "leap", Cron: "30 2 29 2 *", Zone: "Europe/Berlin", SkipIfOpen: true, Message: client.Message{
			Topic: "reports", Tag: "t", Key: "k", OrderKey: "o", Properties: []client.Property{{Name: "a", Value: "b"}},
			StartWithin: time.Hour, Invisible: 5 * time.Minute, Body: []byte("\xff\n"),
		}}
		if err != nil || len(list) != 1 || !reflect.DeepEqual(list[0].Schedule, want) {
			t.Fatalf("the client lists %#v, %v", list, err)
		}
		if text := at(t, b, "", "schedule", "list").stdout; !strings.Contains(text, "30 2 29 2 * (Europe/Berlin), skip if open") ||
			!strings.Contains(text, "-02-29T02:30:00+01:00") {
			t.Errorf("the list:\n%s", text)
		}
		var rows []map[string]any
		if err := json.Unmarshal([]byte(at(t, b, "", "schedule", "list", "-o", "json").stdout), &rows); err != nil ||
			rows[0]["next"] != list[0].Next.Format(time.RFC3339) || rows[0]["body_base64"] != "/wo=" || rows[0]["last"] != nil {
			t.Errorf("the list in JSON: %v, %v", rows, err)
		}

		fails(t, exitUsage, "the topic has no priorities", append(put, "--priority", "high", "--addr", b.Addr)...)
		at(t, b, "", "topic", "update", "reports", "--priorities")
		at(t, b, "", append(put, "--priority", "high")...)
		if text := at(t, b, "", "schedule", "list", "-o", "json").stdout; !strings.Contains(text, `"priority":"high"`) ||
			strings.Contains(text, "leasemq-priority") {
			t.Errorf("with a priority: %s", text)
		}

		fails(t, exitError, "did you mean leap?", "schedule", "delete", "laep", "--addr", b.Addr)
		at(t, b, "", "schedule", "delete", "leap")
		at(t, b, "", "schedule", "delete", "leap", "--if-exists")
		if text := at(t, b, "", "schedule", "list", "-o", "json").stdout; text != "[]\n" {
			t.Errorf("after the deletion: %s", text)
		}
		actions := at(t, b, "", "actions").stdout
		for _, want := range []string{`leap --cron "30 2 29 2 *" --zone Europe/Berlin --skip-if-open`, "schedule delete"} {
			if !strings.Contains(actions, want) {
				t.Errorf("the action log lacks %q:\n%s", want, actions)
			}
		}
	})
}

func TestBadSchedulesNeedNoBroker(t *testing.T) {
	t.Parallel()
	for says, args := range map[string][]string{
		"--cron or --every is required":  {},
		"not both":                       {"--cron", "@daily", "--every", "1m"},
		"in its minute field":            {"--cron", "61 * * * *"},
		"has 6 fields":                   {"--cron", "0 0 2 * * *"},
		"never fires":                    {"--cron", "0 0 30 2 *"},
		"Put the expression in quotes":   {"--cron", "0", "2", "1", "1", "1"},
		`"Berlin" is unknown`:            {"--cron", "@daily", "--zone", "Berlin"},
		"an interval has no time zone":   {"--every", "1d", "--zone", "Europe/Berlin"},
		"500ms is below the minimum":     {"--every", "500ms"},
		"--every 0 is below the minimum": {"--every", "0"},
		"at most 4 KiB":                  {"--every", "1m", strings.Repeat("x", 4096)},
		"either a text or --file":        {"--every", "1m", "--file", "-", "text"},
	} {
		fails(t, exitUsage, says, append([]string{"schedule", "put", "s", "--topic", "t", "--addr", "127.0.0.1:0"}, args...)...)
	}
}

func TestApplyAndExportSchedules(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		documented := codeBlocks(read(t, "../../docs/reference/schedules.md"), "yaml")[0]
		file := "topics: {reports: {priorities: true}, plain: }\n" + documented + `
  poll:
    topic: reports
    every: 365d
    tag: "no"
    key: "1"
    order-key: a b
    start-within: 1m
    invisible: 90s
    priority: low
    body-base64: /wo=
  lines: {topic: reports, cron: "@yearly", body: "a\n\"b\"\t\u0000é\n"}
`
		if done := applied(t, b, file).stdout; !strings.Contains(done, "created schedule nightly\n  topic: reports\n  cron: \"30 2 * * *\"\n") {
			t.Errorf("apply printed\n%s", done)
		}
		text, asJSON := exported(t, b), at(t, b, "", "export", "-o", "json").stdout
		for _, again := range []string{file, text, asJSON} {
			if got := applied(t, b, again).stdout; got != "nothing to change\n" {
				t.Errorf("applying\n%s\nprinted\n%s", again, got)
			}
		}
		changed := applied(t, b, "schedules: {poll: {topic: reports, every: 1h}}").stdout
		if !strings.Contains(changed, "updated schedule poll\n  every: 8760h -> 1h\n  tag: \"no\" -> \"\"\n") {
			t.Errorf("a change printed\n%s", changed)
		}
		applied(t, b, text)
		if got := exported(t, b); got != text {
			t.Errorf("the export has not restored the schedule:\n%s\nwant\n%s", got, text)
		}
		for entry, says := range map[string]string{
			"{every: 1m}":                               "schedule s needs a topic",
			"{topic: reports}":                          "needs a cron expression or an interval",
			"{topic: nope, every: 1m}":                  "neither in the file nor on the broker",
			"{topic: plain, every: 1m, priority: high}": "topic plain has no priorities",
			"{topic: reports, every: 10ms}":             "below the minimum",
			"{topic: reports, cron: '0 0 30 2 *'}":      "never fires",
			"{topic: reports, corn: '@daily'}":          "did you mean cron?",
		} {
			r := leasemq(t, strings.NewReader("schedules: {s: "+entry+"}"), "apply", "-", "--addr", b.Addr)
			if r.code != exitUsage || !strings.Contains(r.stderr, says) {
				t.Errorf("%s: %+v, want %q", entry, r, says)
			}
		}
	})
}

func TestWorkPassesTheTick(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	at(t, w.broker, "", "send", "--topic", "t", "--property", "leasemq-tick-ms=1798335000000", "x")
	w.drain(`echo "[$LEASEMQ_JOB_TICK]" >>seen`)
	w.sendText("x")
	w.drain(`echo "[$LEASEMQ_JOB_TICK]" >>seen`)
	w.wantFile("seen", "[2026-12-27T01:30:00Z]\n[]\n")
}
