package protocol

import (
	"slices"
	"testing"
)

func TestDecodeAnswerIgnoresOnlyExtraBytes(t *testing.T) {
	sent := StatsAnswer{Stats: []Stat{{Name: "leases", Value: 7}}}
	body := sent.Append(nil)
	var got StatsAnswer
	if err := DecodeAnswer(&got, append(body, 1, 2, 3)); err != nil || !slices.Equal(got.Stats, sent.Stats) {
		t.Errorf("an extended answer is read as %+v, %v", got, err)
	}
	if err := DecodeAnswer(&got, body[:len(body)-1]); err == nil {
		t.Error("an answer that is cut off is accepted")
	}
}
