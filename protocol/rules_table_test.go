package protocol

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
)

// Every field of GroupRules is a rule, and the numbers have no gaps: RuleNumbered counts on that.
func TestEveryRuleIsInTheTable(t *testing.T) {
	fields := reflect.TypeFor[GroupRules]()
	if len(Rules) != fields.NumField() || len(Rules) > 63 {
		t.Errorf("%d rules, %d fields", len(Rules), fields.NumField())
	}
	seen := map[string]bool{}
	for i := range Rules {
		x := &Rules[i]
		var r GroupRules
		if !x.Set(&r, 1) || x.Get(&r) != 1 {
			t.Errorf("%s can't be set", x.Name)
		}
		v := reflect.ValueOf(r)
		for i := range v.NumField() {
			if name := fields.Field(i).Name; !v.Field(i).IsZero() {
				if seen[name] {
					t.Errorf("two rules set %s", name)
				}
				seen[name] = true
				if isMs := strings.HasSuffix(name, "Ms"); isMs != (x.Unit == Milliseconds) {
					t.Errorf("%s: unit %d of %s", x.Name, x.Unit, name)
				}
			}
		}
		if int(x.Number) != i+1 || RuleNumbered(x.Number) != x || !r.Names().Has(x.Number) || r.Names() != 1<<x.Number {
			t.Errorf("%s: number %d in place %d; %b", x.Name, x.Number, i, r.Names())
		}
		if !x.Refused && x.Name != "unordered" && x.Name != "unassigned" && (x.Flag == "" || x.Meaning == "" || x.check(x.Default) != nil || x.check(x.Least) != nil || x.check(x.Most) != nil || x.check(x.Zero) != nil) {
			t.Errorf("%+v", x)
		}
		if x.max != 1<<64-1 && x.Set(&r, x.max+1) {
			t.Errorf("%s: %d fits its field", x.Name, x.max+1)
		}
	}
	if RuleNumbered(0) != nil || RuleNumbered(uint8(len(Rules)+1)) != nil {
		t.Error("there is a rule too many")
	}
}

// ruleTable is the table of the rules in the document.
func ruleTable() string {
	b := strings.Builder{}
	b.WriteString("| rule | flag | default | least | most | meaning |\n|---|---|---|---|---|---|\n")
	for i := range Rules {
		x := &Rules[i]
		least, most := x.Text(x.Least), x.Text(x.Most)
		switch {
		case x.Refused:
			fmt.Fprintf(&b, "| %d | | | | | %s groups: UNSUPPORTED |\n", x.Number, x.Name)
			continue
		case x.Flag == "":
			fmt.Fprintf(&b, "| %d | | | | | %s |\n", x.Number, x.Meaning)
			continue
		case x.Unit == Word, x.Unit == Moment:
			least, most = "", ""
		}
		fmt.Fprintf(&b, "| %d | `--%s` | %s | %s | %s | %s |\n", x.Number, x.Flag, x.Text(x.Default), least, most, x.Meaning)
	}
	return b.String()
}

func TestDocumentHasTheRules(t *testing.T) {
	text := document(t)
	head, _, _ := strings.Cut(ruleTable(), "\n")
	before, rest, ok := strings.Cut(text, head+"\n")
	_, after, end := strings.Cut(rest, "\n\n")
	if !ok || !end {
		t.Fatal("there is no table of the rules")
	}
	want := before + ruleTable() + "\n" + after
	if *update {
		if err := os.WriteFile(documentFile, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if text != want {
		t.Error("the table of the rules is not that of the code; -update writes it")
	}
}

func TestTextOfRules(t *testing.T) {
	for _, x := range []struct {
		number uint8
		value  uint64
		want   string
	}{
		{1, 30_000, "30s"}, {2, 21_600_000, "6h"}, {2, 5_400_000, "1h30m"}, {1, 61_000, "1m1s"}, {1, 10, "10ms"}, {1, 300_000, "5m"}, {2, 600_000, "10m"},
		{3, 3, "3"}, {3, 65535, "no limit"}, {4, 0, "no limit"}, {4, UnlimitedTotal, "no limit"}, {7, 0, "exponential"}, {7, 3, "levels"}, {7, 9, "unknown"},
		{14, HoldForever, "no limit"}, {14, HoldForever - 1, "2562047h47m16.854s"},
		{19, 0, "earliest"}, {19, FromEarliest, "earliest"}, {19, FromLatest, "latest"}, {19, 1_798_135_200_500, "2026-12-24T18:00:00.5Z"},
	} {
		if got := RuleNumbered(x.number).Text(x.value); got != x.want {
			t.Errorf("rule %d of %d: %q, want %q", x.number, x.value, got, x.want)
		}
	}
}
