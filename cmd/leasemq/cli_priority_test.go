package main

import (
	"strings"
	"testing"
	"time"
)

func TestPrioritiesAndGroupRate(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(input, line string) string { return at(t, b, input, strings.Fields(line)...).stdout }
		refused := func(code int, says, line string) {
			t.Helper()
			fails(t, code, says, append(strings.Fields(line), "--addr", b.Addr)...)
		}
		want := func(got, part string) {
			t.Helper()
			if !strings.Contains(strings.Join(columns(got), "\n"), part) {
				t.Errorf("%q is missing from:\n%s", part, got)
			}
		}
		applied(t, b, "topics:\n  t: {queues: 2, priorities: true}\n  copy: {priorities: true}\n  plain: {}\n"+
			"groups:\n  slow: {max-rate: 30, rate-per: 1m}\nschedules:\n  s: {topic: t, cron: 0 0 29 2 *, priority: low}\n")
		want(run("", "topic show t"), "queues by priority high 2-3, normal 0-1, low 4-5")
		want(run("", "group show slow"), "max rate 30 per 1m0s")
		file := exported(t, b)
		want(file, "t:\nqueues: 2\n")
		want(file, "priority: low")
		run(`{"body":"1"}`+"\n"+`{"body":"2","priority":"normal"}`+"\n"+`{"body":"3","priority":"high","properties":{"a":"b"}}`,
			"send --topic t --format jsonl --priority low --start-within 1h")
		run(run("", "pop --topic t --group g --until-empty -o json"), "send --topic copy --format jsonl --invisible 1m")
		want(run("", "pop --topic copy --group g --until-empty"), "3\n2\n1")

		refused(exitError, "the topic has no priorities", "send --topic plain --priority high x")
		refused(exitUsage, "must be high, normal or low", "send --topic t --priority urgent x")
		refused(exitUsage, "topic update plain --priorities\n", "schedule put p --topic plain --every 1h --priority high x")
		for topic, line := range map[string]string{
			"scheduled": "schedule put p --every 1h --priority high x", "sent": "send --priority low x",
		} {
			run("", line+" --topic "+topic)
			want(run("", "topic show "+topic), "queues by priority high 8-15, normal 0-7, low 16-23")
		}
		refused(exitUsage, "cannot be turned off", "topic update t --priorities=false")
		refused(exitUsage, "a rate of 0 would start no jobs", "group update slow --max-rate 0")
		r := leasemq(t, strings.NewReader("topics:\n  t: {priorities: false}\n  copy: {queues: 9}\n"+
			"groups:\n  a: {assigned: true, topics: [copy]}\n"), "apply", "-", "--addr", b.Addr)
		for _, part := range []string{"cannot be turned off", "8 queues per level cannot change", "cannot read topic copy"} {
			want(r.stderr, part)
		}
	})
}

func TestStartWithinOfALineOverridesTheFlag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		const line = `{"body":"late","start_within":"1m"}` + "\n"
		at(t, b, line, "send", "--topic", "t", "--format", "jsonl")
		at(t, b, line+`{"body":"timely"}`, "send", "--topic", "t", "--format", "jsonl", "--start-within", "1h")
		time.Sleep(2 * time.Minute)
		if got := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty").stdout; got != "timely\n" {
			t.Errorf("pop prints %q", got)
		}
	})
}

func TestPopNamesTheRateThatHoldsBackReadyJobs(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "a\nb\nc\n", "send", "--topic", "t")
		at(t, b, "", "group", "create", "g", "--max-rate", "1", "--rate-per", "1h")
		for _, want := range []string{"starts at most 1 job per 1h0m0s, 2 are ready", "2 messages; nothing more is ready"} {
			if r := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--until-empty"); !strings.Contains(r.stderr, want) {
				t.Errorf("pop notes %q, want %q", r.stderr, want)
			}
			at(t, b, "", "group", "update", "g", "--max-rate", "-1")
		}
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
