package main

import (
	"encoding/json"
	"errors"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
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

// transcript runs command lines against one broker, and checks parts of their output.
type transcript struct {
	t    *testing.T
	addr string
}

// says runs a command with an input, and checks its exit code and that it prints each of the parts.
func (s transcript) says(input, line string, code int, parts ...string) string {
	s.t.Helper()
	r := leasemq(s.t, strings.NewReader(input), append(strings.Fields(line), "--addr", s.addr)...)
	output := r.stderr + strings.Join(columns(r.stdout), "\n")
	if r.code != code {
		s.t.Errorf("%s exits with %d, want %d:\n%s", line, r.code, code, output)
	}
	for _, part := range parts {
		if !strings.Contains(output, part) {
			s.t.Errorf("%s does not print %q:\n%s", line, part, output)
		}
	}
	return output
}

func (s transcript) ok(line string, parts ...string) string {
	s.t.Helper()
	return s.says("", line, 0, parts...)
}

func TestOperatorControlsASchedule(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := transcript{t, newBroker(t).Addr}
		s.ok("schedule put s --topic t --every 10s job")
		s.ok("schedule pause s", "schedule s paused")
		s.ok("schedule pause s", "was already paused")
		s.ok("schedule put s --topic t --every 5s job", "updated; it stays paused")
		s.says("schedules: {s: {topic: t, every: 2s, body: job}}", "apply -", 0, "every: 5s -> 2s", "stays paused")
		time.Sleep(time.Minute)
		s.ok("schedule list", "every 2s paused - - 0 0 0")
		s.ok("schedule list -o json", `"paused":true`)
		s.ok("export", "the pause of schedule s is left out")
		s.ok("schedule run s", "schedule s sent message ")
		s.ok("pop --topic t --group g --until-empty", "job", "1 message")
		s.ok("schedule resume s", "schedule s resumed; the next tick is at ")
		s.ok("schedule resume s -o json", `"done":"unchanged"`)
		s.ok("schedule reset s", "is not ahead of the clock")
		s.ok("schedule reset --all", "no schedule was reset")
		s.ok("actions", "schedule pause", "schedule resume", "schedule run", "schedule reset")
		s.says("", "schedule run t", exitError, "SCHEDULE_NOT_FOUND")
		s.says("", "schedule reset s --all", exitUsage, "either a name or --all")
	})
}

func TestApplyReportsAndPrunesSchedules(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := transcript{t, newBroker(t).Addr}
		const file = "schedules: {kept: {topic: t, every: 1h}}"
		s.ok("schedule put old --topic t --every 1h")
		s.says(file, "apply -", 0, "not in the file: old; --prune-schedules deletes them")
		s.says(file, "apply - --prune-schedules --dry-run", 0, "would delete schedule old")
		s.says(file+"\ntopics: {t: {queues: 1}}", "apply - --prune-schedules", exitUsage, "nothing was changed")
		s.says(file, "apply - --prune-schedules", 0, "deleted schedule old")
		s.says(file, "apply - --prune-schedules", 0, "nothing to change")
		s.says("topics: {t: }", "apply -", 0, "not in the file: kept")
	})
}

func TestNoSettingChangesUnseen(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := transcript{t, newBroker(t).Addr}
		s.ok("group create g --max-rate 5 --rate-per 1d")
		s.ok("group update g --max-rate -1")
		s.ok("group update g --max-rate 100")
		s.ok("group show g", "max rate 100 per 1s")
		s.ok("group create h --rate-per 1d")
		s.says("groups: {h: {max-rate: 100}}", "apply - --dry-run", 0, "the rate of group h counts per 24h")
		s.ok("group update h --max-rate 100", "the rate is now 100 per 24h")

		s.ok("group key g tenant --running 1 --pause")
		s.ok("group pause h")
		s.ok("export", "leasemq: the pauses of keys in group g", "leasemq: the pause of group h")

		s.ok("schedule put s --topic a --every 1h --tag x")
		s.ok("schedule put s --topic b --every 1h", "topic: a -> b", `tag: x -> ""`)
		s.ok("topic delete b", "topic b deleted, with 1 schedule: s")
	})
}

func TestInputAsPeopleTypeIt(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := transcript{t, newBroker(t).Addr}
		const file = `
topics: {t: {priorities: yes}}
groups: {g: {max-rate: 100/m, ordered: on}}
schedules:
  s: {topic: t, cron: 0 9 * * Monday, zone: europe/berlin, skip-if-open: yes}
  first: {topic: t, cron: "0 9 * * mon#1", zone: gmt}
`
		s.says(file, "apply -", 0, "max-rate: 100", "rate-per: 1m", "ordered: true", "skip-if-open: true")
		s.says(file, "apply -", 0, "nothing to change")
		s.ok("schedule list", "0 9 * * mon (Europe/Berlin)", "0 9 * * mon#1 (UTC)")
		s.says(`schedules: {third: {topic: t, cron: "0\u00a09 * * 6#3"}}`, "apply -", 0)
		s.ok("schedule list", "0 9 * * sat#3 (UTC)")
		s.ok("schedule put z --topic t --cron @Daily --zone Singapore", "T00:00:00+08:00")
		for text, says := range map[string]string{
			"schedules: {s: {topic: t, every: 1h, body: {report: daily}}}": `body: '{"report": "daily"}'`,
			"schedules: {s: {topic: t, every: 1h, skip-if-open: maybe}}":   "true or false is needed",
			"groups: {g: {max-rate: 100/m, rate-per: 1h}}":                 "different periods",
			"groups: {g: {max-rate: 100/year}}":                            "a rate like 100/s",
			"groups: {g: {max-rate: 100/60d}}":                             "the period of max-rate is invalid",
			"groups: {g: {max-key-rate: 5/2h}}":                            "the period of max-key-rate is invalid",
			"groups: {g: {max-failures: three}}":                           "a whole number is needed",
		} {
			s.says(text, "apply -", exitUsage, says)
		}

		s.ok("group update g --max-rate 7/12h")
		s.ok("group show g", "max rate 7 per 12h")
		s.says("", "group update g --max-rate 7/h --rate-per 1m", exitUsage, "different periods")
		s.says("", "group update g --rate-per 1m --max-rate 7/h", exitUsage, "different periods")
	})
}

func TestAScheduleWithABadBodyHidesNothingElse(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		c := dial(t, b)
		at(t, b, "", "schedule", "put", "good", "--topic", "t", "--every", "1h", "text")
		truncated, huge := codec.Message{Body: make([]byte, 1000)}, codec.Message{Body: make([]byte, 1<<20)}
		noError(t, truncated.Compress(codec.S2))
		noError(t, huge.Compress(codec.Zstd))
		truncated.Body = truncated.Body[:len(truncated.Body)-1]
		for name, m := range map[string]codec.Message{"truncated": truncated, "huge": huge} {
			payload, err := m.Append(nil)
			noError(t, err)
			request := protocol.Schedule{Name: name, Topic: "t", EveryMs: 3_600_000, Message: payload}
			noError(t, clienthook.Of(c).Call(within(t), protocol.OpPutSchedule, nil, &request, new(protocol.PutScheduleAnswer)))
		}

		r := at(t, b, "", "schedule", "list", "-o", "json")
		if strings.Count(r.stdout, `"name"`) != 3 || strings.Count(r.stdout, `"body"`) != 1 ||
			!strings.Contains(r.stderr, "schedule truncated: its body") || !strings.Contains(r.stderr, "schedule huge: its body") {
			t.Errorf("schedule list: %+v", r)
		}
		r = at(t, b, "", "export")
		if !strings.Contains(r.stdout, "  good:") || strings.Contains(r.stdout, "  truncated:") ||
			!strings.Contains(r.stderr, "schedule truncated is left out") {
			t.Errorf("export: %+v", r)
		}
		list, err := c.Schedules(within(t), "")
		noError(t, err)
		if _, err := c.PutSchedule(within(t), list[2].Schedule, client.PutScheduleOptions{}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("putting the listed schedule back, without its body, returned %v", err)
		}

		at(t, b, "schedules: {truncated: {topic: t, every: 1h}, huge: {topic: t, every: 1h, body: small}}", "apply", "-")
		if r := at(t, b, "", "schedule", "list"); strings.Contains(r.stderr, "its body") {
			t.Errorf("apply has left a bad body: %s", r.stderr)
		}
	})
}
