package protocol

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestEveryTopicRuleIsInTheTable(t *testing.T) {
	if fields := reflect.TypeFor[TopicRules]().NumField(); len(TopicRuleTable) != fields {
		t.Errorf("%d rules, %d fields", len(TopicRuleTable), fields)
	}
	for i := range TopicRuleTable {
		x := &TopicRuleTable[i]
		var r TopicRules
		x.Set(&r, 5)
		if got := r.Values(); len(got) != 1 || got[0] != (TopicRuleValue{x.Number, 5}) || r != (TopicRules{}).With(got) {
			t.Errorf("%s: %+v", x.Name, got)
		}
		if int(x.Number) != i+1 || TopicRuleNumbered(x.Number) != x || x.Flag == "" || x.Meaning == "" {
			t.Errorf("%+v", x)
		}
	}
	if TopicRuleNumbered(0) != nil || TopicRuleNumbered(uint8(len(TopicRuleTable)+1)) != nil {
		t.Error("there is a rule too many")
	}
}

// A value out of bounds is refused by a text that names the nearest legal one.
func TestBoundsOfTopicRules(t *testing.T) {
	for _, x := range []struct {
		rule   TopicRuleValue
		detail uint64
		says   string
	}{
		{TopicRuleValue{1, 10}, MinTopicAgeMs, "max age of 10ms, the least is 1s; 0: no limit"},
		{TopicRuleValue{1, MaxTopicAgeMs + 1000}, MaxTopicAgeMs, "the most is 87600h"},
		{TopicRuleValue{2, 1000}, MinTopicBytes, "max size of 1000B, the least is 64KB; 0: no limit"},
		{TopicRuleValue{2, 1 << 60}, MaxTopicBytes, "the most is 1PB"},
		{TopicRuleValue{Number: 9}, 9, "rule 9 of topics is not known"},
		{TopicRuleValue{Number: 1}, 0, ""},
		{TopicRuleValue{2, MinTopicBytes}, 0, ""},
	} {
		r := PutTopicRequest{Name: "jobs", Rules: []TopicRuleValue{x.rule}}
		err := r.Validate()
		if x.says == "" {
			if err != nil {
				t.Errorf("%+v: %v", x.rule, err)
			}
			continue
		}
		if e, ok := err.(*RequestError); !ok || e.Detail != x.detail || !strings.Contains(e.Message, x.says) {
			t.Errorf("%+v: %v, want %q", x.rule, err, x.says)
		}
	}
}

func TestDocumentHasTheTopicRules(t *testing.T) {
	var rows [][]string
	for i := range TopicRuleTable {
		x := &TopicRuleTable[i]
		least, most := x.Text(x.Least), x.Text(x.Most)
		if x.Unit == Switch {
			least, most = fmt.Sprint(x.Least), fmt.Sprint(x.Most)
		}
		rows = append(rows, []string{fmt.Sprint(x.Number), "`--" + x.Flag + "`", least, most, x.Meaning})
	}
	checkTable(t, adminPage, []string{"Topic rule", "Flag", "Minimum", "Maximum", "Meaning"}, rows)
}
