package client

import (
	"testing"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

func TestLostOutputIsSentAgainBeforeTheMarker(t *testing.T) {
	for name, cut := range map[string]func(*outputStream){
		"too large": func(x *outputStream) { _ = x.reply.addOutput(clienthook.Emitter{}, make([]byte, MaxOutputBytes)) },
		"no room": func(x *outputStream) {
			_ = x.reply.addOutput(clienthook.Emitter{}, []byte("refused"))
			x.accept(new(x.nextEntry(100)), &protocol.OutputResult{Status: protocol.LimitExceeded, Length: 4})
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := &outputStream{reply: new(reply)}
			exchange := func(offset uint32, data string, status protocol.Status, length uint32) {
				t.Helper()
				entry := x.nextEntry(100)
				if entry.Offset != offset || string(entry.Data) != data {
					t.Fatalf("sent %q at %d, want %q at %d", entry.Data, entry.Offset, data, offset)
				}
				if x.accept(&entry, &protocol.OutputResult{Status: status, Length: length}); x.err != nil {
					t.Fatal(x.err)
				}
			}
			_ = x.reply.addOutput(clienthook.Emitter{}, []byte("kept"))
			exchange(0, "kept", protocol.OK, 4)
			cut(x)
			exchange(cutOffset, "", protocol.TooLarge, 0) // the broker has restarted meanwhile
			exchange(0, "kept", protocol.OK, 4)
			exchange(cutOffset, "", protocol.TooLarge, 4)

			x.marked, x.mayBeLost = false, true // the client has noticed another restart
			exchange(4, "", protocol.OK, 0)
			exchange(0, "kept", protocol.OK, 4)
			exchange(cutOffset, "", protocol.TooLarge, 4)
			if x.needsMarker() {
				t.Error("the marker would be repeated without another Emit")
			}
		})
	}
}

func TestABrokerWithoutRevisionsCutsTheOutputAndFailsNoEmit(t *testing.T) {
	x := &outputStream{reply: new(reply)}
	x.reply.reviseOutput([]byte("again"), false)
	for range 3 { // the data, the marker, and the entry at gapOffset
		entry := x.nextEntry(100)
		if entry.Offset <= MaxOutputBytes {
			t.Fatalf("a broker of 0.12 would append %q at %d", entry.Data, entry.Offset)
		}
		x.accept(&entry, &protocol.OutputResult{Status: protocol.TooLarge, Length: 3})
	}
	if x.err != nil || x.noRoom != nil || x.isBehind() {
		t.Errorf("the stream has not come to rest: %+v", x)
	}
	if !x.isIncomplete {
		t.Error("the ack would report the cut output as whole")
	}
}
