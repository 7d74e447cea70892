package summary

import (
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestStepValueTextLeavesOutTheShapeOfAPythonValue(t *testing.T) {
	const longer = 1000 // than any value below, which is therefore cut
	for _, x := range []struct {
		saved string
		bytes int
		want  string // empty if the text is the saved value
	}{
		{`{"$leasemq":"json","value":"ok"}`, 0, `"ok"`},
		{`{"$leasemq":["dict","UUID"],"value":{"id":"1"}}`, 0, `{"id":"1"}`},
		{`{"$leasemq":"json","value":[{"a":1}`, longer, `[{"a":1}`},
		{`{"$leasemq":["list","UUID",`, longer, ""},
		{`{"$leasemq":"json","value":1,"other":2}`, 0, ""},
		{`{"$leasemq":"json"}`, 0, ""},
		{`{"value":"ok"}`, 0, ""},
	} {
		if x.want == "" {
			x.want = x.saved
		}
		if got := StepValueText(&client.Step{Value: []byte(x.saved), ValueBytes: x.bytes}); got != x.want {
			t.Errorf("%s is shown as %s, want %s", x.saved, got, x.want)
		}
	}
}
