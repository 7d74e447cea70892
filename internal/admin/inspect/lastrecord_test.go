package inspect_test

import (
	"os"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/inspect"
)

// No later record promises that the last one was durable, so only its own bytes can show that it is damaged.
func TestADamagedLastRecordIsNoTornTail(t *testing.T) {
	r := newRig(t, nil)
	r.send("orders", strings.Repeat("x", 2000))
	r.stop()
	lines := r.dump(inspect.Filter{})
	last := lines[len(lines)-1]
	path, off := r.segmentOf(last.Position)
	flip(t, path, off+33)
	r.finds("last record", "damaged")

	// From here on, the log ends with the message.
	var message *inspect.Line
	for _, l := range lines {
		if l.Type == "MESSAGE" {
			message = l
		}
	}
	for _, snapshot := range r.verify().Snapshots {
		remove(t, snapshot.Path)
	}
	if err := os.RemoveAll(r.path("queues")); err != nil {
		t.Fatal(err)
	}
	segment, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, begin := r.segmentOf(message.Position)
	size := int(codec.ParseHeader(segment[begin:]).Length)
	endsAs := func(change func(record []byte)) string {
		tail := make([]byte, off+codec.HeaderBytes-begin)
		copy(tail[:size], segment[begin:])
		change(tail[:size])
		overwrite(t, path, begin, tail)
		return r.verify().HowItEnds
	}
	for name, change := range map[string]func([]byte){
		"a flipped bit": func(b []byte) { b[1000] ^= 4 },
		"other bytes":   func(b []byte) { copy(b[1000:], "some other bytes") },
	} {
		if got := endsAs(change); got != "damaged" {
			t.Errorf("with %s, the log ends as %q", name, got)
		}
	}
	for name, change := range map[string]func([]byte){
		"without its last byte": func(b []byte) { b[size-1] = 0 },
		"without its end":       func(b []byte) { clear(b[1000:]) },
		"with a hole":           func(b []byte) { clear(b[1000:1032]) },
		"without its header":    func(b []byte) { clear(b[:codec.HeaderBytes]) },
	} {
		if got := endsAs(change); !strings.HasPrefix(got, "torn") {
			t.Errorf("with a record %s, the log ends as %q", name, got)
		}
	}
}
