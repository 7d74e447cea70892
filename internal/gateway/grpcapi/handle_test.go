package grpcapi

import (
	"testing"
)

func FuzzParseHandle(f *testing.F) {
	f.Add(handle{push: true, ordinal: 7, receipt: []byte("receipt"), consumer: "a"}.String())
	f.Fuzz(func(t *testing.T, text string) {
		h, err := parseHandle(text)
		if err != nil {
			return
		}
		if again, err := parseHandle(h.String()); err != nil || again.String() != h.String() {
			t.Errorf("%q does not survive being written and read: %v", text, err)
		}
	})
}
