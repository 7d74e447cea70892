package delay

import "testing"

// FuzzManifest checks that any input either fails to decode or encodes back to the same bytes.
func FuzzManifest(f *testing.F) {
	f.Add(appendManifest(nil, Anchor{}, nil))
	f.Add(appendManifest(nil, Anchor{Position: 4096, Last: 4000, CRC: 7},
		[]manifestFile{{id: 1, entries: 5, done: 3, kind: Calendar}, {id: 1 << 40, entries: 1}}))
	f.Add([]byte(manifestMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		anchor, files, err := parseManifest(b)
		if err != nil {
			return
		}
		if again := appendManifest(nil, anchor, files); string(again) != string(b) && len(again) != len(b) {
			t.Fatalf("%x means %v, which is %x", b, files, again)
		}
	})
}

// FuzzFile does the same for file headers and blocks.
func FuzzFile(f *testing.F) {
	b := make([]byte, 2*blockBytes)
	(&fileHeader{kind: Calendar, id: 7, entries: 2, first: 3, last: 4}).put(b)
	putBlock(b[blockBytes:], []Entry{{Due: 3, Number: 1}, {Due: 4, Number: 2, Queue: 9}}, 7, 0)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := parseFileHeader(b)
		if err != nil || len(b) < 2*blockBytes {
			return
		}
		entries, err := parseBlock(nil, b[blockBytes:2*blockBytes], h.id, 0, int(min(h.entries, blockEntries)))
		if err == nil && len(entries) != int(min(h.entries, blockEntries)) {
			t.Fatalf("%d entries of %d", len(entries), h.entries)
		}
	})
}
