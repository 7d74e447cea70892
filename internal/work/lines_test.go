package work

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
)

func TestTailKeepsWholeLinesAndCharacters(t *testing.T) {
	for _, c := range []struct {
		writes []string
		want   string
	}{
		{nil, ""},
		{[]string{"one\n", "two\n"}, "one\ntwo"},
		{[]string{"a long first line\n", "two\n"}, "two"},
		{[]string{strings.Repeat("x", 5000), "\nend"}, "end"},
		{[]string{strings.Repeat("é", 5000), "!"}, "éééé!"},
		{[]string{"a\xffb"}, "a?b"},
	} {
		var kept tail
		for _, w := range c.writes {
			kept.add([]byte(w))
		}
		if got := kept.errorText(10); got != c.want {
			t.Errorf("%.20q: got %q from %d bytes, want %q", c.writes, got, len(kept.kept), c.want)
		}
	}
}

func TestReferenceNamesEveryField(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/work-protocol.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []any{jobLine{}, controlLine{}, report{}, subscription{}, stepLine{}, childLine{}, stepReply{}, endedChild{}} {
		for field := range reflect.TypeOf(line).Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if field.IsExported() && !bytes.Contains(page, []byte("`"+strings.TrimSuffix(name, "_base64")+"`")) {
				t.Errorf("the reference does not describe the field %s", name)
			}
		}
	}
}

func FuzzReadReports(f *testing.F) {
	f.Add([]byte(`{"type":"ready","subscriptions":[{"topic":"t","group":"g","concurrency":-1}]}` + "\n"))
	f.Add([]byte(`{"type":"postpone","job":1,"delay_ms":1e300}` + "\n\n" + `{"type":"checkpoint","data_base64":"/w=="}`))
	f.Add([]byte("null\n\xff\n"))
	r := &runner{Options: Options{Topic: "t", Group: "g"}}
	f.Fuzz(func(t *testing.T, input []byte) {
		err := readReports(bytes.NewReader(input), func(line *report) error {
			_, outcome := line.outcome()
			if delay, ok := errors.AsType[client.ErrPostpone](outcome); ok && delay < 0 {
				t.Errorf("a delay of %v ms became %v", line.DelayMs, delay)
			}
			subscriptions, err := r.subscriptionsOf(line)
			for _, s := range subscriptions {
				if s.Concurrency < 1 || s.Concurrency > MaxConcurrency || s.Topic == "" || s.Group == "" {
					t.Errorf("accepted %+v", s)
				}
			}
			return err
		})
		if err != nil && !utf8.ValidString(err.Error()) {
			t.Errorf("the error is not text: %q", err)
		}
	})
}

func TestOnlyResultsAndOutputMayMakeALineTooLong(t *testing.T) {
	read := func(line string) (reports []*report, err error) {
		err = readReports(strings.NewReader(line+"\n"+`{"type":"retire"}`+"\n"), func(r *report) error {
			reports = append(reports, r)
			return nil
		})
		return reports, err
	}
	// The limit falls on each byte around the end of the value.
	const start, end = `{"type":"done", "result" : ["`, `\\"] ,"job":7}`
	for beyond := 1; beyond <= len(end)+2; beyond++ {
		reports, err := read(start + strings.Repeat("x", maxReportBytes+beyond-len(start)-len(end)) + end)
		if err != nil || len(reports) != 2 || reports[0].Job != 7 || !reports[0].longResult || reports[0].Result != nil {
			t.Errorf("%d bytes beyond the limit: got %d reports and %v", beyond, len(reports), err)
		}
	}
	long := strings.Repeat("x", maxReportBytes)
	for _, line := range []string{long, `{"result":"x","note":"` + long + `"}`, `{"result":"` + long} {
		if reports, err := read(line); err == nil || len(reports) > 0 {
			t.Errorf("%.30q was accepted", line)
		}
	}
}

func TestAJobIsOneLineForEveryReader(t *testing.T) {
	const lineBreaks = "\n\v\f\r\x1c\x1d\x1e\u0085\u2028\u2029" // those of Java's Scanner and Python's str.splitlines
	const body = "Å£\u0085" + lineBreaks + "end"                // Å ends like U+0085 in UTF-8, and £ begins like it
	line := encodeLine(jobLine{Body: body})
	if strings.ContainsAny(string(line[:len(line)-1]), lineBreaks) {
		t.Errorf("%q has a line break", line)
	}
	var job struct{ Body string }
	if err := json.Unmarshal(line, &job); err != nil || job.Body != body {
		t.Errorf("got %q and the error %v, want %q", job.Body, err, body)
	}
}
