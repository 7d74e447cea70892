package main

import (
	"regexp"
	"strings"
	"testing"
)

func TestBudgetsFromTheCommandLine(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		run := func(line string) string {
			t.Helper()
			return strings.Join(strings.Fields(at(t, b, "", strings.Fields(line)...).stdout), " ")
		}
		run("group create g --budget 90000/m --key-budget 500 --key-budget-per 1s")
		wantAll(t, run("group show g"), " budget 90000/m", "key budget 500/s")
		wantAll(t, run("group show g -o json"), `"budget":90000`, `"budget_per_ms":60000`)
		run("group update g --budget -1 --key-budget -1")
		if shown := at(t, b, "", "group", "show", "g").stdout; regexp.MustCompile(`(?m)^(key )?budget`).MatchString(shown) {
			t.Errorf("a group without budgets shows them: %s", shown)
		}
		for line, says := range map[string]string{
			"group create h --budget 90000":       "write it like 90000/m",
			"group update g --key-budget 500":     "also set key-budget-per",
			"group update g --budget 0/m":         "-1 removes the budget",
			"group update g --budget many":        "such as 90000/m",
			"group update g --key-budget 5/2h":    "at most 1h",
			"group key g a --budget 500":          "with its period",
			"group key g a --budget 0/m":          "--pause stops delivery",
			"group key g a --budget -2/m":         "a budget of -2",
			"group key g a --budget 5/2h":         "from 1s to 1h",
			"group key g a --budget 4294967295/m": "1 to 4294967294",
		} {
			fails(t, exitUsage, says, strings.Fields(line+" --addr "+b.Addr)...)
		}
	})
}

func TestAWorkerMustStateThePeriodOfItsBudget(t *testing.T) {
	parse := workRulesParser("jobs")
	if rules, err := parse(map[string]string{"budget": "90000/m"}); err != nil || rules.BudgetPerMs != 60_000 {
		t.Errorf("90000/m has a period of %d ms: %v", rules.BudgetPerMs, err)
	}
	if _, err := parse(map[string]string{"key-budget": "500"}); err == nil || !strings.Contains(err.Error(), "no period") {
		t.Errorf("a budget without a period: %v", err)
	}
}

func TestTheBudgetOfAKeyIsIndependentOfItsOtherLimitsAndItsPause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g", "--key-budget", "100/m")
		for _, step := range []struct{ flags, row string }{
			{"--running 3", "3 - 100/m 0 the key (leased)"},
			{"--budget 500/h", "3 - 500/h 0 the key (leased, budget)"},
			{"--rate 5/s", "3 5 500/h 0 the key"},
			{"--pause", "3 5 500/h 0 the key paused"},
			{"--budget 7/s", "3 5 7/s 0 the key paused"},
			{"--budget -1 --resume", "3 5 - - the key"},
		} {
			r := at(t, b, "", append([]string{"group", "key", "g", "a"}, strings.Fields(step.flags)...)...)
			_, row, _ := strings.Cut(at(t, b, "", "group", "keys", "g").stdout, "\n")
			if got := strings.Join(strings.Fields(row)[3:], " "); got != step.row || r.stderr != "" {
				t.Errorf("%s: the row ends with %q, want %q; note %q", step.flags, got, step.row, r.stderr)
			}
		}
		wantAll(t, at(t, b, "", "group", "keys", "g", "-o", "json").stdout, `"budget":-1`, `"own_budget":true`)
	})
}

func TestDefinitionsCarryBudgetsWithTheirPeriods(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		applied(t, b, "groups: {g: {budget: 90000/m, key-budget: 500/s, max-rate: 9, burst: 3, max-running: 4}}")
		file := exported(t, b)
		wantAll(t, file, " budget: 90000/m\n", "key-budget: 500/s\n", "burst: 3\n", "max-running: 4\n")
		if got := applied(t, b, file).stdout; got != "nothing to change\n" {
			t.Errorf("the export changes the broker: %s", got)
		}
		r := leasemq(t, strings.NewReader("groups: {g: {budget: 5}}"), "apply", "-", "--addr", b.Addr)
		wantAll(t, r.stderr, "has no period")
	})
}

func TestDefinitionsCarryTheLimitsOfKeysAndKeepTheirPauses(t *testing.T) {
	simulate(t, func(t *testing.T) {
		source, target := newBroker(t), newBroker(t)
		applied(t, source, `groups: {g: {keys: {"a: b": {running: 2, rate: 5/s, budget: 500/m}, "007": {budget: -1}}}}`)
		file := exported(t, source)
		wantAll(t, file, "running: 2\n", "rate: 5/s\n", "budget: 500/m\n", "budget: -1\n")
		applied(t, target, file)
		if got := exported(t, target); got != file || applied(t, target, file).stdout != "nothing to change\n" {
			t.Errorf("the copy is\n%s\nwant\n%s", got, file)
		}
		at(t, target, "", "group", "key", "g", "a: b", "--pause")
		wantAll(t, applied(t, target, `groups: {g: {keys: {"a: b": {budget: 9/h}}}}`).stdout, "budget: 500/m -> 9/h")
		table := strings.Join(strings.Fields(at(t, target, "", "group", "keys", "g").stdout), " ")
		wantAll(t, table, "2 5 9/h 0 the key paused")
		for _, limit := range []string{"budget: 5", "budget: 0/m", "rate: 5/2h", "running: 0"} {
			text := strings.NewReader("groups: {g: {keys: {a: {" + limit + "}}}}")
			if r := leasemq(t, text, "apply", "-", "--addr", target.Addr); r.code != exitUsage {
				t.Errorf("%s: exit code %d, %s", limit, r.code, r.stderr)
			}
		}
	})
}
