package jsonvalue

import "testing"

func TestTextsAreEqualOnlyIfTheirValuesAre(t *testing.T) {
	for want, pairs := range map[bool][][2]string{
		true: {
			{`{"a": 1, "b": [null, "\u00e9"]}`, `{"b":[null,"é"],"a":1}`}, {`100`, `1.0E+2`}, {`0.05`, `5e-2`}, {`0`, `-0.0`},
			{"no JSON", "no JSON"},
		},
		false: {
			{`9007199254740993`, `9007199254740992`}, {`1`, `-1`}, {`1`, `10`}, {`1`, `"1"`}, {`[1,2]`, `[2,1]`}, {`{"a":null}`, `{}`},
			{`null`, ``}, {`null`, `{}`}, {`1`, `1 2`}, {"\"\xfe\"", "\"\xff\""}, {`1e99999999999`, `1e99999999998`},
		},
	} {
		for _, p := range pairs {
			if a, b := []byte(p[0]), []byte(p[1]); Equal(a, b) != want || Equal(b, a) != want {
				t.Errorf("Equal(%q, %q) is not %t", a, b, want)
			}
		}
	}
}
