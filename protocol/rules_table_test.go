package protocol

import (
	"fmt"
	"math"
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
		if !x.Refused && x.Name != "unordered" && x.Name != "unassigned" && x.Name != "unfair" && (x.Flag == "" || x.Meaning == "" || x.check(x.Default) != nil || x.check(x.Least) != nil || x.check(x.Most) != nil || x.check(x.Zero) != nil) {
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

// specialValues lists the wire values of a rule that are not plain quantities.
func specialValues(x *Rule) string {
	var values []string
	add := func(value uint64, meaning string) {
		number := fmt.Sprint(value)
		if value > math.MaxUint32 {
			number = fmt.Sprintf("2^64 - %d", -value)
		}
		values = append(values, number+": "+meaning)
	}
	for value, word := range x.Words {
		add(uint64(value), word)
	}
	if x.Unlimited != 0 && x.Unlimited != x.Zero {
		add(x.Unlimited, x.Text(x.Unlimited))
	}
	if x.Zero != 0 {
		add(x.Zero, "reset to "+x.Text(0))
	}
	return strings.Join(values, "; ")
}

func TestDocumentHasTheRules(t *testing.T) {
	var rows [][]string
	for i := range Rules {
		x := &Rules[i]
		flag, standard, least, most, meaning := "`--"+x.Flag+"`", x.Text(x.Default), x.Text(x.Least), x.Text(x.Most), x.Meaning
		switch {
		case x.Refused:
			flag, standard, least, most, meaning = "", "", "", "", x.Name+" groups: UNSUPPORTED"
		case x.Flag == "":
			flag, standard, least, most = "", "", "", ""
		case x.Unit == Word, x.Unit == Moment:
			least, most = "", ""
		case x.Named:
			standard = x.Text(x.Unlimited)
		}
		rows = append(rows, []string{fmt.Sprint(x.Number), flag, standard, least, most, meaning, specialValues(x)})
	}
	checkTable(t, adminPage, []string{"Rule", "Flag", "Default", "Minimum", "Maximum", "Meaning", "Special values"}, rows)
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
