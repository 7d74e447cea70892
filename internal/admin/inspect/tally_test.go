package inspect

import (
	"bytes"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

func readRecord(b []byte) (r mmaplog.Record, err error) {
	r.Raw = b
	r.Header, r.Assigned, r.Payload, err = codec.ReadRecord(b)
	return r, err
}

// TestADoubleDeliveryIsFound checks that Verify reports a FIRE that is repeated with new offsets, and a FIRE that
// precedes the due time.
func TestADoubleDeliveryIsFound(t *testing.T) {
	report := newReport("")
	y := newTally(report, firstPosition, 64<<10)
	y.placeOf = func(uint64) (string, int64) { return "", 0 }
	y.topics[1] = &topicTally{name: "jobs", allQueuesKnown: true}
	y.topics[1].grow(1)
	place := codec.DelayedPlace{Topic: 1, Number: 1, DueMs: 5000, ID: codec.NewMessageID(0, 64)}
	assigned := make([]byte, codec.DelayedAssignedBytes)
	place.Put(assigned)
	m := codec.Message{Body: []byte("x")}
	payload, err := m.Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	h := codec.Header{Type: codec.TypeDelayed, Position: 64, Length: uint32(codec.HeaderBytes + len(assigned) + len(payload))}
	record := append(append(make([]byte, codec.HeaderBytes), assigned...), payload...)
	codec.Seal(record, &h, len(assigned), codec.Checksum(0, payload))
	y.read = func(uint64) (mmaplog.Record, error) { return readRecord(bytes.Clone(record)) }
	rec, err := readRecord(record)
	if err != nil {
		t.Fatal(err)
	}
	y.record(&rec)
	fire := func(position, previous uint64, wallMs int64, offset uint64) {
		f := codec.Fire{
			Previous: previous, Runs: []codec.FireRun{{Topic: 1, Count: 1, Offset: offset}},
			Entries: []codec.FireEntry{{Number: 1, DueMs: 5000, Position: 64, Size: h.Length, Mark: place.ID.Mark()}},
		}
		y.checkFire(&codec.Header{Type: codec.TypeFire, Position: position, WallMs: wallMs}, &f)
	}
	fire(1000, 0, 6000, 0)
	if len(report.Findings) > 0 {
		t.Fatalf("%+v", report.Findings)
	}
	fire(2000, 1000, 4000, 1)
	var all []string
	for _, f := range report.Findings {
		all = append(all, f.What)
	}
	text := strings.Join(all, "\n")
	for _, part := range []string{"two deliveries of one message", "1000 ms before it is due"} {
		if !strings.Contains(text, part) {
			t.Errorf("%q is not found:\n%s", part, text)
		}
	}
}
