package main

import (
	"strings"
	"testing"
	"time"
)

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

		s.ok("group key g tenant --running 1")
		s.ok("group pause h")
		s.ok("export", "leasemq: the limits that 'leasemq group key' has set in group g", "leasemq: the pause of group h")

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
			"groups: {g: {max-key-rate: 5/s}}":                             "a whole number of jobs per second",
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

func TestAdviceForAPriorityWorks(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := transcript{t, newBroker(t).Addr}
		s.ok("topic create a")
		s.ok("topic create b")
		for line, code := range map[string]int{
			"send x --topic a": exitError, "schedule put s --every 1h --topic b": exitUsage,
		} {
			line += " --priority high"
			_, advice, _ := strings.Cut(s.says("", line, code), "with leasemq ")
			advice, _, _ = strings.Cut(advice, "\n")
			s.ok(advice)
			s.ok(line)
		}
	})
}
