package console

import (
	"encoding/json"
	"math"
	"testing"
)

// JavaScript would round a JSON number above 2^53.
func TestCountsAreSentAsStrings(t *testing.T) {
	text, err := json.Marshal(topicRow{Stored: math.MaxUint64, Sent: 1<<53 + 1})
	var row struct{ Stored, Sent string }
	if err == nil {
		err = json.Unmarshal(text, &row)
	}
	if err != nil || row.Stored != "18446744073709551615" || row.Sent != "9007199254740993" {
		t.Errorf("%s: %v", text, err)
	}
}
