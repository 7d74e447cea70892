package tracecontext

import (
	"strings"
	"testing"
)

func TestParseFollowsTheSpecification(t *testing.T) {
	const trace, span = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	const ids = "-" + trace + "-" + span + "-"
	for parent, want := range map[string]string{
		"00" + ids + "01": "00" + ids + "01",
		"00" + ids + "09": "00" + ids + "09",

		"01" + ids + "01":          "00" + ids + "01",
		"cc" + ids + "01-the-rest": "00" + ids + "01",
		"fe" + ids + "fe":          "00" + ids + "02",

		"00-" + strings.Repeat("0", 32) + "-" + span + "-01":  "",
		"00-" + trace + "-" + strings.Repeat("0", 16) + "-01": "",
		"01-" + strings.Repeat("0", 32) + "-" + span + "-01":  "",

		"":                                  "",
		"ff" + ids + "01":                   "",
		"00" + ids + "01-more":              "",
		"00" + ids + "01\n":                 "",
		"01" + ids + "01.more":              "",
		"01" + ids + "1":                    "",
		"0g" + ids + "01":                   "",
		"00" + strings.ToUpper(ids) + "01":  "",
		"01" + ids + "01-a,00" + ids + "01": "",
	} {
		got := Parse(parent, "a=b")
		if got.Parent != want || (got.State == "a=b") != (want != "") {
			t.Errorf("Parse(%q) = %+v, want the parent %q", parent, got, want)
		}
	}
}
