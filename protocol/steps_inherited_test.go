package protocol

import (
	"bytes"
	"testing"
)

func TestAStepRequestWithoutItsEndIsThatOfVersion2(t *testing.T) {
	old := StepRequest{Entries: []StepEntry{{Op: SendChild, Name: "a", Topic: "t"}, {Op: SaveValue, Name: "b"}}}
	for _, outputs := range [][]StepOutput{nil, {{}, {State: StepOutputWhole, Data: []byte("text")}}} {
		r := old
		r.Outputs, r.InheritedKeys = outputs, []string{"tenant", ""}
		body := r.Append(nil)
		if err := r.Validate(); err != nil || !bytes.Equal(body[:len(body)-r.Version3Bytes()], old.Append(nil)) {
			t.Errorf("the last %d bytes of %x are not the new fields, or the request is invalid: %v",
				r.Version3Bytes(), body, err)
		}
	}
	for _, keys := range [][]string{{"too few"}, {"", "no child"}} {
		if old.InheritedKeys = keys; old.Validate() == nil {
			t.Errorf("the inherited keys %q are accepted", keys)
		}
	}
}
