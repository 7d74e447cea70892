package configfile

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// groups returns n entries of five lines each.
func groups(n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, "  g%d:\n    # a: comment\n    limit: %[1]d\n    topics:\n      t: {tags: [a, b]}\n", i)
	}
	return text.String()
}

// padding has half of the marks that can be parsed at once.
var padding = strings.Repeat("#\n", maxMarks/4)

func TestReadingInPartsGivesTheSameTree(t *testing.T) {
	many := groups(maxWholeLines)
	for name, text := range map[string]string{
		"sections":       "# head\ntopics:\ngroups: # all\n\n" + many + "users:\n  ada:\n",
		"marker":         "---\ngroups:\n" + many,
		"indented":       " a: 1\n groups:\n" + many,
		"block scalars":  "groups:\n" + many + "  a: |+\n    b: 1\n    # c\n\n  d: >\n" + strings.Repeat("    e: f\n", 2*maxWholeLines),
		"long list":      "a:\n" + strings.Repeat("- b: 1\n", 2*maxWholeLines) + "c: 2",
		"long flow":      "a:\n  {b: [\n" + strings.Repeat("  c,\n", 2*maxWholeLines) + "  d],\n  e: 1}\nf: 2\n",
		"quoted keys":    "groups:\n" + many + "  \"a: b\": 1\n  'c': true\n  \"d\\\"\": 2\n  e=f: 3\n",
		"nested mapping": "a:\n b:\n" + many + " c: 1\n",
	} {
		want, mistakes := ParseTree([]byte(text))
		var r reader
		got := r.readInParts(part{[]byte(text), 1}, 1)
		if len(mistakes)+len(r.mistakes) > 0 || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the trees differ, or there are the mistakes %v and %v", name, mistakes, r.mistakes)
		}
	}
}

func TestReadingJSONGivesTheSameTree(t *testing.T) {
	text := []byte("{\"a\": {\"b\": null, \"c\": \"x\\n\\u00e4\"},\n \"d\": [\"e\",\n  \"f\"], \"g\": {}, \"h\": []}\n")
	want, mistakes := ParseTree(text)
	var r reader
	if got := r.readJSON(text).Children; len(mistakes)+len(r.mistakes) > 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v; the mistakes are %v and %v", got, want, r.mistakes, mistakes)
	}
}

func TestALargeFileNamesTheLineOfItsMistake(t *testing.T) {
	const lines = 1 + 5*maxWholeLines
	yaml, json := "groups:\n"+groups(maxWholeLines), `{"a": "`+strings.Repeat("x", maxBytes)+"\",\n"
	tail := "y:\n" + padding + "z:\n" + padding + "zz:\n" + padding
	for name, c := range map[string]struct {
		text string
		line int
		says string
	}{
		"syntax":            {yaml + "  x:\n    a: b: c\n" + tail, lines + 2, "quotes"},
		"repeated entry":    {yaml + "  g1:\n" + tail, lines + 1, "also set in line 7"},
		"repeated key":      {yaml + "  x:\n    a: 1\n    a: 2\n" + tail, lines + 3, fmt.Sprint("also set in line ", lines+2)},
		"indentation":       {yaml + " x:\n" + tail, lines + 1, "indented less"},
		"second document":   {yaml + "---\n" + tail, lines + 1, "second document"},
		"one huge value":    {yaml + "  x: " + strings.Repeat("x", maxBytes) + "\n", lines + 1, "too large"},
		"repeated in JSON":  {json + `"a": 1}`, 2, "duplicate"},
		"truncated JSON":    {json + `"b": [1`, 2, "must be JSON"},
		"text after JSON":   {json + `"b": 1} {}`, 2, "text follows"},
		"deep JSON":         {json + `"b": ` + strings.Repeat("[", 100), 2, "nested"},
		"mismatched braces": {json + `"b": [1}}`, 2, "must be JSON"},
	} {
		nodes, mistakes := ParseTree([]byte(c.text))
		if nodes != nil || len(mistakes) == 0 || mistakes[0].Line != c.line || !strings.Contains(mistakes[0].Text, c.says) {
			t.Errorf("%s: got %.300v, want %q in line %d", name, mistakes, c.says, c.line)
		}
	}
}

func TestALargeFileTakesLinearWork(t *testing.T) {
	allocatedPerGroup := func(n int) uint64 {
		text := []byte("groups:\n" + groups(n))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		nodes, mistakes := ParseTree(text)
		runtime.ReadMemStats(&after)
		if len(mistakes) > 0 || len(nodes[0].Children) != n {
			t.Fatalf("%d groups are not read: %v", n, mistakes)
		}
		return (after.TotalAlloc - before.TotalAlloc) / uint64(n)
	}
	if few, many := allocatedPerGroup(7000), allocatedPerGroup(21_000); many > few*3/2 {
		t.Errorf("the bytes allocated per group grow from %d to %d", few, many)
	}
}
