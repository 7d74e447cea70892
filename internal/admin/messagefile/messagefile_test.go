package messagefile

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/simplifiedchinese"
	"golang.org/x/text/encoding/unicode"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func options(format string) Options {
	return Options{Format: format, Topic: "t", Duration: time.ParseDuration, Moment: func(s string) (time.Time, error) { return time.Parse(time.RFC3339, s) }}
}

// readAll reads input whole, and in small pieces, which must be the same. A message is shown as its line, key if it has
// one, and body.
func readAll(t *testing.T, input string, o Options) ([]string, Seen, error) {
	t.Helper()
	var first []string
	for i, from := range []io.Reader{strings.NewReader(input), iotest.OneByteReader(strings.NewReader(input)), iotest.DataErrReader(strings.NewReader(input))} {
		got, seen, err := read(from, o)
		if i == 0 {
			first = got
		} else if !slices.Equal(got, first) {
			t.Errorf("%.40q: %q whole, and %q in pieces", input, first, got)
		}
		if i == 2 {
			return got, seen, err
		}
	}
	return nil, Seen{}, nil
}

func read(from io.Reader, o Options) (got []string, seen Seen, err error) {
	r, err := New(from, o)
	if err != nil {
		return nil, Seen{}, err
	}
	for {
		m, line, err := r.Next()
		if err == io.EOF {
			return got, r.Seen, nil
		}
		if err != nil {
			return got, r.Seen, err
		}
		got = append(got, shown(m, line))
	}
}

func shown(m *client.Message, line int) string {
	s := fmt.Sprint(line)
	for _, field := range []string{m.Key, m.Tag, m.OrderKey, m.UniqueKey} {
		if field != "" {
			s += " " + field
		}
	}
	for _, p := range m.Properties {
		s += " " + p.Name + "=" + p.Value
	}
	if m.Delay != 0 {
		s += " " + m.Delay.String()
	}
	return s + ":" + string(m.Body)
}

func TestLinesAsPeopleSaveThem(t *testing.T) {
	for _, c := range []struct {
		input string
		want  []string
	}{
		{"a\nb", []string{"1:a", "2:b"}},
		{"a\r\nb\r\n", []string{"1:a", "2:b"}},
		{"a\r\n\r\nb\r\n\r\n\r\n", []string{"1:a", "2:", "3:b"}},
		{"\xef\xbb\xbfa\n", []string{"1:a"}},
		{"\n\na\n\n\n\nb\n\n\n", []string{"1:", "2:", "3:a", "4:", "5:", "6:", "7:b"}},
		{"\n", []string{"1:"}},
		{"\n\n", []string{"1:", "2:"}},
		{"a\nb\r\n", []string{"1:a", "2:b\r"}},
		{"a \n \n", []string{"1:a ", "2: "}},
		{"a\n\x00\xff\n", []string{"1:a", "2:\x00\xff"}},
		{"\xef\xbb\xbfa\n\xff\n", []string{"1:a", "2:\xff"}},
	} {
		if got, _, err := readAll(t, c.input, options("lines")); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%q is read as %q, not %q; %v", c.input, got, c.want, err)
		}
	}
}

func TestAFirstLineThatIsNotTextIsRefused(t *testing.T) {
	for _, input := range []string{"a\x00\n", "\xef\xbb\xbfa\xff\n", "\x1f\x8b\x08\x00", "\xef", "\xff", "\r\n\n\xff\n"} {
		if _, _, err := readAll(t, input, options("lines")); !errors.Is(err, errNotText) {
			t.Errorf("%q: %v", input, err)
		}
	}
}

func TestRawLinesAreBytes(t *testing.T) {
	o := options("lines")
	o.Raw = true
	if got, _, err := readAll(t, "\xef\xbb\xbfa\r\n\r\n\n", o); err != nil || !slices.Equal(got, []string{"1:\xef\xbb\xbfa\r", "2:\r", "3:"}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestLinesTellWhatTheyAre(t *testing.T) {
	_, seen, _ := readAll(t, "a\r\nb\n\xfc\nc\r\nd", options("lines"))
	if want := (Seen{Lines: 4, CRLF: 2, NotText: 1, FirstNotText: 3}); !reflect.DeepEqual(seen, want) {
		t.Errorf("seen %+v, not %+v", seen, want)
	}
	if _, _, err := readAll(t, "a\rb\r", options("lines")); !errors.Is(err, errOnlyCR) {
		t.Errorf("got %v for lines that end in \\r alone", err)
	}
}

// A pipe that gives one line and falls silent has given one message.
func TestLinesOfALivePipe(t *testing.T) {
	for _, first := range []string{"\n", "a\n", "P\n", "ü\n"} {
		silent := errors.New("waits for more")
		r, err := New(io.MultiReader(strings.NewReader(first), iotest.ErrReader(silent)), options("lines"))
		if err != nil {
			t.Fatal(err)
		}
		if m, _, err := r.Next(); err != nil || string(m.Body)+"\n" != first {
			t.Errorf("%q: %v, %v", first, m, err)
		}
		if _, _, err := r.Next(); !errors.Is(err, silent) {
			t.Errorf("%q: %v", first, err)
		}
	}
}

const (
	objects = `{"key":"kü","body":"größe\n2"}` + "\n\n" + `{"key":7,"properties":{"b":2,"a":"x"},"delay":"90s"}` + "\n"
	table1  = "key,body,properties.a\n1,\"zwei, drei\",rot\n2,=1+1,\n"
)

func TestTextInOtherEncodings(t *testing.T) {
	for _, c := range []struct {
		format, text string
		want         []string
	}{
		{"lines", "größe\nb\n", []string{"1:größe", "2:b"}},
		{"jsonl", objects, []string{"1 kü:größe\n2", "3 7 a=x b=2 1m30s:"}},
		{"csv", "key,body\nkü,größe\n", []string{"2 kü:größe"}},
	} {
		for name, text := range map[string]string{
			"utf-8 with its mark": "\xef\xbb\xbf" + c.text,
			"utf-16":              encoded(t, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String, c.text),
			"utf-16 big endian":   encoded(t, unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String, c.text),
		} {
			if got, _, err := readAll(t, text, options(c.format)); err != nil || !slices.Equal(got, c.want) {
				t.Errorf("%s in %s is read as %q, %v", c.format, name, got, err)
			}
		}
		o := options(c.format)
		ansi := encoded(t, charmap.Windows1252.NewEncoder().String, c.text)
		if _, _, err := readAll(t, ansi, o); err == nil || !strings.Contains(err.Error(), "--encoding windows-1252") {
			t.Errorf("%s in windows-1252: %v", c.format, err)
		}
		o.Encoding = "windows-1252"
		if got, _, err := readAll(t, ansi, o); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s in windows-1252 is read as %q, %v", c.format, got, err)
		}
		unmarked := encoded(t, unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewEncoder().String, c.text)
		_, _, err := read(strings.NewReader(unmarked), options(c.format))
		if err == nil || !strings.Contains(err.Error(), "--encoding utf-16le") {
			t.Errorf("%s in utf-16 without its mark: %v", c.format, err)
		}
		o.Encoding = "utf-16le"
		for _, text := range []string{unmarked, "\xef\xbb\xbf" + c.text} { // a mark overrides the name
			if got, _, err := readAll(t, text, o); err != nil || !slices.Equal(got, c.want) {
				t.Errorf("%s %q as utf-16le is read as %q, %v", c.format, text, got, err)
			}
		}
	}
}

func TestBytesThatTheNamedEncodingLacksAreRefused(t *testing.T) {
	for _, format := range []string{"lines", "whole", "csv"} {
		o := options(format)
		o.Encoding = "shift_jis"
		if _, _, err := readAll(t, "body\n\xfd\n", o); !errors.Is(err, errReplaced) || !strings.HasPrefix(err.Error(), "line 2: ") {
			t.Errorf("%s: %v", format, err)
		}
	}
}

func TestAReplacementCharacterInTheInputIsKept(t *testing.T) {
	text := "a\ufffd😀\ufffd\n" + strings.Repeat("\ufffdx", 5000) + "\n"
	want, _, _ := readAll(t, text, options("lines"))
	for name, e := range map[string]encoding.Encoding{
		"":         unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
		"utf-8":    unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
		"utf-16le": unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM),
		"gb18030":  simplifiedchinese.GB18030,
	} {
		o := options("lines")
		o.Encoding = name
		if got, _, err := readAll(t, encoded(t, e.NewEncoder().String, text), o); err != nil || !slices.Equal(got, want) {
			t.Errorf("%v is read as %.40q, %v", e, got, err)
		}
	}
}

func TestInvalidUTF16IsRefusedAtItsLine(t *testing.T) {
	const validLine = "\xff\xfe\xfd\xff\n\x00"
	for name, rest := range map[string]string{"a lone surrogate": "\x00\xd8a\x00", "half a character": "a"} {
		_, _, err := readAll(t, validLine+rest, options("lines"))
		if !errors.Is(err, errReplaced) || !strings.HasPrefix(err.Error(), "line 2: ") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHeaderOfAConcatenatedFileIsSkipped(t *testing.T) {
	got, _, err := readAll(t, strings.Repeat("\ufeffkey,body\n1,a\n", 2), options("csv"))
	if err != nil || !slices.Equal(got, []string{"2 1:a", "4 1:a"}) {
		t.Errorf("got %q, %v", got, err)
	}
}

func encoded(t *testing.T, encode func(string) (string, error), text string) string {
	t.Helper()
	s, err := encode(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestFormats(t *testing.T) {
	for _, c := range []struct {
		format, input string
		want          []string
	}{
		{"jsonl", objects, []string{"1 kü:größe\n2", "3 7 a=x b=2 1m30s:"}},
		{"jsonl", strings.ReplaceAll(objects, "\n", "\r\n"), []string{"1 kü:größe\n2", "3 7 a=x b=2 1m30s:"}},
		{"jsonl", `{"body":{"a": [1, 2.50]}}` + "\n" + `{"body":17}` + "\n" + `{"body":null}`, []string{`1:{"a":[1,2.50]}`, "2:17", "3:"}},
		{"jsonl", "\n[\n {\"key\":\"a\",\n \"body\":\"1\"}, {\"key\":\"b\"},\n\n {\"key\":\"c\"}\n]\n", []string{"3 a:1", "4 b:", "6 c:"}},
		{"jsonl", "[]", nil},
		{"jsonl", "{\n \"key\":\"a\"\n}\n{\n \"key\":\"b\"\n}\n", []string{"1 a:", "4 b:"}},
		{"jsonl", `{"topic":"other","id":"x","queue":3,"offset":9,"born_at":"2026-01-01T00:00:00Z","attempt":2,"token":"7","failures":1,"expiries":1,"session_losses":1,"body":"b"}`, []string{"1:b"}},
		{"jsonl", `{"key_base64":"//4=","tag_base64":"/w==","order_key_base64":"/g==","unique_key_base64":"/Q==","properties_base64":{"/w==":"/g=="},"body_base64":"/w=="}`,
			[]string{"1 \xff\xfe \xff \xfe \xfd \xff=\xfe:\xff"}},
		{"jsonl", `{"body":"\ud83d\ude00 \\ud800 \u00fc"}`, []string{"1:😀 \\ud800 ü"}},
		{"jsonl", "\ufeff{\"body\":\"\ufffd \\uFFFD\"}", []string{"1:\ufffd \ufffd"}},
		{"jsonl", `{"body":["\ud83d"]}`, []string{`1:["\ud83d"]`}},
		{"csv", table1, []string{"2 1 a=rot:zwei, drei", "3 2:=1+1"}},
		{"csv", "sep=;\r\nKey;Body;;\r\n;;;\r\n1;\"a\r\nb\";;\r\n2;c;;\r\n", []string{"4 1:a\nb", "6 2:c"}},
		{"csv", "Order key\tbody\tproperties\tdelay\nk\ta;b\t\"{\"\"n\"\":1}\"\t5s\n", []string{"2 k n=1 5s:a;b"}},
		{"csv", "body\n\"a\"\"b\"\n", []string{`2:a"b`}},
		{"csv", "key,body_base64\nk,/w==\n", []string{"2 k:\xff"}},
		{"csv", "properties.a,properties,body\nx,null,b\n", []string{"2 a=x:b"}},
		{"csv", "", nil},
		{"csv", "key, tag, body\n1, red, \" a, b\"\n", []string{"2 1 red: a, b"}},
		{"csv", "key,body\n1, a\n", []string{"2 1: a"}},
	} {
		if got, _, err := readAll(t, c.input, options(c.format)); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s %q is read as %q, not %q; %v", c.format, c.input, got, c.want, err)
		}
	}
}

// What can't be read names its line and the cause.
func TestFaultsAreNamed(t *testing.T) {
	for _, c := range []struct {
		format, input, line string
		says                string
	}{
		{"jsonl", "{}\n\n{\"boddy\":1}", "line 3: ", "did you mean body?"},
		{"jsonl", "{}\n{\n}", "line 2: ", "does not end on this line"},
		{"jsonl", "{\"key\":{}}", "line 1: ", "object or array"},
		{"jsonl", "{}\n17", "line 2: ", "an object like"},
		{"jsonl", "hello", "line 1: ", "invalid JSON"},
		{"jsonl", "{} {}", "line 1: ", "more than one"},
		{"jsonl", `{"body":"a"}}{"body":"b"}`, "line 1: ", "more than one"},
		{"jsonl", "[{}]\n]{}", "line 2: ", "follows the end"},
		{"jsonl", "{\"properties\":[]}", "line 1: ", "properties can't be a JSON array"},
		{"jsonl", "{\"body\":\"a\",\"body_base64\":\"/w==\"}", "line 1: ", "both"},
		{"jsonl", "{\"key\":\"a\",\"key_base64\":\"/w==\"}", "line 1: ", "both"},
		{"jsonl", "{\"topic\":\"other\"}", "line 1: ", "--topic t"},
		{"jsonl", "{\"delay\":\"soon\"}", "line 1: ", "delay is \"soon\""},
		{"jsonl", `{"body":"cut \ud83d"}`, "line 1: ", "half a character"},
		{"jsonl", `{"body":"\ude00"}`, "line 1: ", "half a character"},
		{"jsonl", "[{\"key\":\"a\"},\n{\"kee\":\"b\"}]", "line 2: ", "did you mean key?"},
		{"jsonl", "{\"id\":1,\"name\":\"x\"}\n", "line 1: ", "an object of your own belongs in body"},
		{"jsonl", "{\"lat\":1}\n", "line 1: ", "an object of your own belongs in body"},
		{"jsonl", "{\"order number\":1}\n", "line 1: ", "an object of your own belongs in body"},
		{"jsonl", "{\"body\":\"abc", "line 1: ", "invalid JSON: "},
		{"jsonl", "[{},\n{}\n", "line 2: ", "does not end"},
		{"jsonl", "[{}]\n{}", "line 2: ", "follows the end"},
		{"jsonl", "{\n\"key\":\"a\"\n", "line 1: ", "does not end"},
		{"jsonl", `{"key":"\ufffd\ud83d"}`, "line 1: ", "half a character"},
		{"jsonl", `{"properties":{"\ud83d":"a"}}`, "line 1: ", "half a character"},
		{"jsonl", `{"body":"\ufffd","properties":{"x\ud83d":"v"}}`, "line 1: ", "half a character"},
		{"jsonl", `{"body":"\\ufffd \ud83d"}`, "line 1: ", "half a character"},
		{"csv", "properties\n" + `"{""a"":""\ud83d""}"`, "line 2: ", "half a character"},
		{"jsonl", "{}\n{\"body\":\"m\xfcller\"}", "line 2: ", "not UTF-8"},
		{"jsonl", "\ufeff[{},\n{\n\"body\":\"m\xfcller\"}]", "line 3: ", "not UTF-8"},
		{"csv", "\ufeffkey,body\n1,\"a\nm\xfcller\"\n", "line 3: ", "not UTF-8"},
		{"csv", "body\ncut \xc3", "line 2: ", "not UTF-8"},
		{"lines", "\xff\xfea\x00\n\x00\x3d\xd8\n\x00", "line 2: ", "the encoding does not have"},
		{"jsonl", "\x00{\x00}", "line 1: ", "--encoding utf-16le"},
		{"jsonl", "{}\r{}\r", "line 1: ", `end each with \n`},
		{"csv", "key,body\r1,a\r", "line 1: ", `cannot contain '\r'`},
		{"csv", "properties.a\r1\r2\r", "line 1: ", `cannot contain '\r'`},
		{"csv", "PK\x03\x04\x14\x00", "line 1: ", "as a workbook"},
		{"csv", "\x1f\x8b\x08\x00", "line 1: ", "not compressed"},
		{"csv", "Nummer,body\n1,a", "line 1: ", `"Nummer"`},
		{"csv", "bdy,key\n1,a", "line 1: ", "did you mean body?"},
		{"csv", "Bestellungen\n\nkey,body\n1,a", "line 1: ", "name the columns"},
		{"csv", "key,key\n1,a", "line 1: ", "two columns"},
		{"csv", "key,body\n\n1,a,b", "line 3: ", "belongs in quotes"},
		{"csv", "key,body\n1", "line 2: ", "belongs in quotes"},
		{"csv", "key,body\n1,a\"b\"\n", "line 2: ", "doubled"},
		{"csv", "key,body\n1,\"a\n", "line 2: ", "doubled"},
		{"csv", "body,properties\na,rot\n", "line 2: ", "properties.colour"},
		{"csv", "body,delay_level\na,x\n", "line 2: ", "delay_level"},
	} {
		_, _, err := read(strings.NewReader(c.input), options(c.format))
		if err == nil || !strings.HasPrefix(err.Error(), c.line) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s %q: %v; wanted %s... %s", c.format, c.input, err, c.line, c.says)
		}
	}
}

// Whatever pieces it comes in, a text is checked to its last byte, and the line is right.
func TestUTF8InPieces(t *testing.T) {
	seed := testsize.Seed()
	random := rand.New(rand.NewPCG(seed, 0))
	line := `{"body":"` + strings.Repeat("üñ😀x", 20_000) + "\"}\n"
	text := strings.Repeat(line, 5)
	for range 50 {
		at := random.IntN(len(text))
		broken := text[:at] + "\xff" + text[at:]
		want := fmt.Sprintf("line %d: ", 1+strings.Count(text[:at], "\n"))
		_, _, err := read(iotest.HalfReader(strings.NewReader(broken)), options("jsonl"))
		if err == nil || !strings.HasPrefix(err.Error(), want) || !strings.Contains(err.Error(), "not UTF-8") {
			t.Fatalf("seed %d, byte %d: %.200v, not %s", seed, at, err, want)
		}
	}
}

// endless is an input that never ends.
type endless struct{ t *testing.T }

func (r endless) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = 'x'
	}
	return len(p), r.t.Context().Err()
}

// TestACellThatDoesNotEnd: a " without its other half does not take the rest of a long input into memory.
func TestACellThatDoesNotEnd(t *testing.T) {
	r, err := New(io.MultiReader(strings.NewReader("key,body\n1,a\n2,\"b\n"), endless{t}), options("csv"))
	if err != nil {
		t.Fatal(err)
	}
	r.format.(*table).from.most = 1 << 20
	if _, line, err := r.Next(); line != 2 || err != nil {
		t.Fatal(line, err)
	}
	const want = `the row after that of line 2: longer than 1048576 bytes; a " may be missing`
	if _, _, err := r.Next(); err == nil || err.Error() != want {
		t.Fatalf("%v\nwant %s", err, want)
	}
}

// How long leases are to be is a field of its own. What a message has said of it once, as pop -o json prints it, counts
// again: it stands before the other properties.
func TestInvisible(t *testing.T) {
	for format, input := range map[string]string{
		"jsonl": `{"body":"a","invisible":"10m","properties":{"a":"b","leasemq-invisible-ms":"5","leasemq-start-within-ms":"6"}}`,
		"csv":   "body,Invisible,properties.a,properties.leasemq-invisible-ms,properties.leasemq-start-within-ms\na,10m,b,5,6\n",
	} {
		r, err := New(strings.NewReader(input), options(format))
		if err != nil {
			t.Fatal(err)
		}
		m, _, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		want := []client.Property{{Name: "leasemq-start-within-ms", Value: "6"}, {Name: "leasemq-invisible-ms", Value: "5"}, {Name: "a", Value: "b"}}
		if m.Invisible != 10*time.Minute || !slices.Equal(m.Properties, want) {
			t.Errorf("%s: %v, %v", format, m.Invisible, m.Properties)
		}
	}
	if _, _, err := readAll(t, `{"invisible":"soon"}`, options("jsonl")); err == nil || !strings.Contains(err.Error(), `invisible is "soon"`) {
		t.Errorf("%v", err)
	}
}

// The HTTP API reads each batch with a new Reader.
func TestASmallBatchAllocatesLittle(t *testing.T) {
	line := `{"tag":"mail","order_key":"customer-7","body":"` + strings.Repeat("x", 200) + `"}` + "\n"
	measure := func(numLines int) (allocations, bytes uint64) {
		input := strings.NewReader(strings.Repeat(line, numLines))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		r, err := New(input, options("jsonl"))
		for numRead := 0; err == nil; numRead++ {
			if _, _, err = r.Next(); err != nil && (err != io.EOF || numRead != numLines) {
				t.Fatalf("after %d messages: %v", numRead, err)
			}
		}
		runtime.ReadMemStats(&after)
		return after.Mallocs - before.Mallocs, after.TotalAlloc - before.TotalAlloc
	}
	measure(1) // encoding/json caches what it learns about a type
	if _, bytes := measure(1); bytes > 64<<10 {
		t.Errorf("a batch of one line allocates %d bytes", bytes)
	}
	const numLines, maxPerLine = 100, 15
	if allocations, _ := measure(numLines); allocations > numLines*maxPerLine {
		t.Errorf("%d lines need %d allocations", numLines, allocations)
	}
}
