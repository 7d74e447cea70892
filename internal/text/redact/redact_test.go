package redact

import "testing"

func TestTextHidesOnlyPasswords(t *testing.T) {
	for text, want := range map[string]string{
		`bad: "ada:secret@a:1", or bob:s@b`: `bad: "ada:xxxxx@a:1", or bob:xxxxx@b`,
		"leasemq://ada:s:e/c,r@et@a,b":      "leasemq://ada:xxxxx@a,b",
		"ada:se://cret@a":                   "ada:xxxxx@a",
	} {
		if got := Text(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	const harmless = "cron: @daily a:1 ada@a:1 leasemq://ada@a:1 mysql://USER:PASSWORD@HOST"
	if got := Text(harmless); got != harmless {
		t.Errorf("got %q", got)
	}
}
