package console

import (
	"errors"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"
)

type filteredRow struct {
	Name  string    `json:"name"`
	Error string    `json:"error" filter:"part"`
	N     count     `json:"n"`
	HeldS float64   `json:"held_s"`
	Died  time.Time `json:"died"`
	On    bool      `json:"on"`
	Token count     `json:"token" filter:"no"`
}

func TestFilter(t *testing.T) {
	rows := []filteredRow{
		{Name: "job-10", Error: `card declined: "no funds"`, N: 1<<64 - 1, HeldS: 600, Died: time.Now().Add(-time.Hour), On: true, Token: 7},
		{Name: "job-9", Error: "host:7651 is away", N: 1<<64 - 2, HeldS: 3, Died: time.Now()},
		{Name: "job 10", N: 0, HeldS: 0.5},
	}
	for filter, want := range map[string]string{
		"":                             "job-10,job-9,job 10",
		"JOB":                          "job-10,job-9,job 10",
		"name:job-10":                  "job-10",
		"name:job":                     "",
		`name:"job 10"`:                "job 10",
		"error:declined":               "job-10",
		`error:"declined: \"no funds"`: "job-10",
		"host:7651":                    "job-9", // no field of this name
		"job away":                     "job-9",
		"job funds name:job-9":         "",
		"n:18446744073709551615":       "job-10", // all digits count
		"n:>0":                         "job-10,job-9",
		"held:>5m":                     "job-10",
		"leased:>5m":                   "job-10",
		"held:<1s":                     "job 10",
		"held:>":                       "job-10,job-9,job 10", // the user is still typing the term
		"error:":                       "job-10,job-9,job 10",
		"died:<5m":                     "job-9",
		"on:yes":                       "job-10",
		"on:no job-9":                  "job-9",
		"token:7":                      "", // not a field of the filter
	} {
		chosen, err := choose(slices.Clone(rows), url.Values{"q": {filter}})
		var names []string
		for _, row := range chosen.Rows {
			names = append(names, row.Name)
		}
		if got := strings.Join(names, ","); err != nil || got != want || chosen.Found != len(names) {
			t.Errorf("%s: %s (%d), %v; want %s", filter, got, chosen.Found, err, want)
		}
	}
	for _, filter := range []string{"held:long", "n:>x", "died:>2024"} {
		if _, err := choose(rows, url.Values{"q": {filter}}); !errors.As(err, new(badRequest)) || !strings.Contains(err.Error(), filter) {
			t.Errorf("%s: %v", filter, err)
		}
	}
}

func TestOrder(t *testing.T) {
	rows := []filteredRow{{Name: "job-10", N: 1}, {Name: "Äpfel", N: 3}, {Name: "job-9", N: 2}, {Name: "zoo"}}
	for _, x := range []struct{ sort, down, want string }{
		{"", "", "job-10,Äpfel,job-9,zoo"}, {"name", "", "Äpfel,job-9,job-10,zoo"}, {"name", "1", "zoo,job-10,job-9,Äpfel"},
		{"n", "1", "Äpfel,job-9,job-10,zoo"}, {"nothing", "", "job-10,Äpfel,job-9,zoo"},
	} {
		chosen, err := choose(slices.Clone(rows), url.Values{"sort": {x.sort}, "down": {x.down}})
		var names []string
		for _, row := range chosen.Rows {
			names = append(names, row.Name)
		}
		if got := strings.Join(names, ","); err != nil || got != x.want {
			t.Errorf("%v: %s, %v", x, got, err)
		}
	}
}

// A long list is sorted as a whole before it is truncated.
func TestLongListIsCutAfterItIsSorted(t *testing.T) {
	rows := make([]filteredRow, 10_000)
	for i := range rows {
		rows[i].N = count(i)
	}
	chosen, err := choose(rows, url.Values{"sort": {"n"}, "down": {"1"}})
	if err != nil || chosen.Found != 10_000 || len(chosen.Rows) != pageRows || chosen.Rows[0].N != 9999 {
		t.Errorf("%d of %d, %v", len(chosen.Rows), chosen.Found, err)
	}
}
