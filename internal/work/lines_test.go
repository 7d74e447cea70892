package work

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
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
	for _, line := range []any{jobLine{}, controlLine{}, report{}, subscription{}} {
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

// Each field is set alone, so a new field that append does not know fails the test.
func FuzzJobLineEqualsItsJSON(f *testing.F) {
	for _, text := range []string{"x", `{"a":"\<"}`, "a\n\x7f", "é\u2028"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		values := []any{
			text, []byte(text), map[string]string{text: text, "b": "", "a": "c"}, len(text), uint64(len(text)),
			time.Unix(1, 0).UTC(), client.MessageID{1},
		}
		for field := range reflect.TypeFor[jobLine]().Fields() {
			var l jobLine
			i := slices.IndexFunc(values, func(v any) bool { return reflect.TypeOf(v) == field.Type })
			reflect.ValueOf(&l).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(values[i]))
			l.Type = "job"
			if got, want := l.append(nil), encodeLine(l); !bytes.Equal(got, want) {
				t.Errorf("%s: got %s, want %s", field.Name, got, want)
			}
		}
	})
}

func FuzzParseDoneAgreesWithJSON(f *testing.F) {
	for _, rest := range []string{
		`7`, `07`, `+7`, ``, `18446744073709551616`, `7,"result":1`, `7,"result_base64":"+/8="`, `7,"result_base64":""`,
		`7,"result_base64":"`, `7,"result_base64":"\/"`, `7,"result_base64":"a","job":"8"`,
	} {
		f.Add([]byte(`{"type":"done","job":` + rest + "}\n"))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		var got, want report
		var err error
		if got.parseDone(line) {
			err = json.Unmarshal(line, &want)
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v and %v", got, want, err)
		}
	})
}
