package protocol

import (
	"errors"
	"testing"
)

// later simulates the rules of a future version, using existing fields.
func later() []Rule {
	return []Rule{
		{Number: 17, Name: "later", ruleField: numberField(func(r *GroupRules) *uint64 { return &r.HoldMs })},
		{Number: 18, Name: "small", ruleField: numberField(func(r *GroupRules) *uint8 { return &r.MaxFailures })},
	}
}

func readList(b []byte, strict bool) (m GroupRules, err error) {
	m = GroupRules{HoldMs: 77, MaxFailures: 7} // of another body
	r := reader{b: b, body: "test"}
	r.ruleList(&m, later(), strict)
	return m, r.done()
}

func TestRuleList(t *testing.T) {
	for _, want := range []GroupRules{{}, {HoldMs: 1 << 40}, {MaxFailures: 255}, {HoldMs: 1, MaxFailures: 2}} {
		b := appendRuleList(nil, &want, later())
		for _, strict := range []bool{true, false} {
			if got, err := readList(b, strict); err != nil || got != want {
				t.Errorf("%+v came as %+v, %v", want, got, err)
			}
		}
	}
	if b := appendRuleList([]byte{1}, &GroupRules{InvisibleMs: 5}, later()); len(b) != 1 {
		t.Errorf("without later rules there is a list: %x", b)
	}
}

func TestWrongRuleLists(t *testing.T) {
	entry := func(number uint8, value uint64) []byte { return appendU64([]byte{number}, value) }
	list := func(entries ...[]byte) []byte {
		b := appendCount(nil, len(entries))
		for _, e := range entries {
			b = append(b, e...)
		}
		return b
	}
	for what, x := range map[string]struct {
		b      []byte
		status Status // of a request
		answer Status
	}{
		"unknown rule":        {list(entry(17, 1), entry(19, 1)), Unsupported, OK},
		"too large for a u8":  {list(entry(18, 256)), Invalid, Invalid},
		"twice":               {list(entry(17, 1), entry(17, 1)), Invalid, Invalid},
		"out of order":        {list(entry(18, 1), entry(17, 1)), Invalid, Invalid},
		"zero":                {list(entry(17, 0)), Invalid, Invalid},
		"empty":               {list(), Invalid, Invalid},
		"cut off":             {list(entry(17, 1))[:10], Invalid, Invalid},
		"more than there are": {appendU32(nil, 1<<31), Invalid, Invalid},
		"something behind":    {append(list(entry(17, 1)), 0), Invalid, Invalid},
	} {
		for strict, want := range map[bool]Status{true: x.status, false: x.answer} {
			got := OK
			if _, err := readList(x.b, strict); err != nil {
				var body *BodyError
				if !errors.As(err, &body) {
					t.Fatalf("%s: %v", what, err)
				}
				got = body.Status
			}
			if got != want {
				t.Errorf("%s, request %v: %s, want %s", what, strict, got, want)
			}
		}
	}
}
