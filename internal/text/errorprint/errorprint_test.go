package errorprint

import "testing"

func TestErrorsAreTheSameButForNumbersAndNames(t *testing.T) {
	for text, pattern := range map[string]string{
		"dial tcp 10.0.0.7:5432: connect: connection refused":    "dial tcp #: connect: connection refused",
		"order 4711 not found":                                   "order # not found",
		"order-4711 not found":                                   "order-# not found",
		`no customer "O'Neil, 7"`:                                "no customer #",
		"can't lock row 'x' after 1.5s":                          "can't lock row # after #",
		"job 8f14e45f-ceea-467f-a0f1-26b0ee6d1b16 is gone":       "job # is gone",
		"https://pay.example/v2/charges/9 answered 503":          "https://pay.example/#/charges/# answered #",
		"the text ends in a quote '":                             "the text ends in a quote '",
		"größer als 5 €":                                         "größer als # €",
		"plain":                                                  "plain",
		"":                                                       "",
		"read /data/a-b/c.txt: input/output error":               "read /data/a-b/c.txt: input/output error",
		"0x7f12 at 2026-12-24T11:03:53Z and 2026-12-24 11:03:53": "# at # and # #",
	} {
		if got := patternOf(text); got != pattern {
			t.Errorf("%q is %q, want %q", text, got, pattern)
		}
	}
	if Of("") != 0 || Of("row 1") != Of("row 22") || Of("row 1") == Of("column 1") {
		t.Error("fingerprints do not follow the patterns")
	}
}

func TestPlaceCountsInFull(t *testing.T) {
	email := Of("KeyError: 'email'" + Place("v1.py", 12))
	if email != Of("KeyError: 'name'"+Place("v1.py", 12)) {
		t.Error("errors from one line are different")
	}
	if email == Of("KeyError: 'email'"+Place("v1.py", 13)) || email == Of("KeyError: 'email'"+Place("v2.py", 12)) {
		t.Error("errors from different places are alike")
	}
	if Of("it's 'open"+Place("it's.py", 1)) == Of("it's 'open"+Place("it's.py", 2)) {
		t.Error("a quote hides the place")
	}
	for _, text := range []string{"index [7]", "late [at 12]", "late [at a:]", "[a:7]", "x [at a:7] y"} {
		if _, place := cutPlace(text); place != "" {
			t.Errorf("%q has the place %q", text, place)
		}
	}
}

func FuzzErrorPrint(f *testing.F) {
	f.Add("row 1 of 'x' at 10.0.0.7:5432")
	f.Fuzz(func(t *testing.T, text string) {
		if got := patternOf(text); len(got) > len(text) {
			t.Errorf("%q got longer: %q", text, got)
		}
	})
}
