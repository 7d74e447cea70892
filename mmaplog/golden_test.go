package mmaplog

import (
	"encoding/hex"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

var updateGolden = flag.Bool("update", false, "write the newest of goldenSegments")

// goldenSegments has a segment of each format version, by its number.
var goldenSegments = [...]string{
	1: "testdata/segment.hex", 2: "testdata/segment2.hex", 3: "testdata/segment3.hex", 4: "testdata/segment4.hex",
	5: "testdata/segment5.hex", 6: "testdata/segment6.hex", 7: "testdata/segment7.hex", 9: "testdata/segment9.hex",
	10: "testdata/segment10.hex", 11: "testdata/segment11.hex", 12: "testdata/segment12.hex", 13: "testdata/segment13.hex",
	14: "testdata/segment14.hex", 15: "testdata/segment15.hex", 16: "testdata/segment16.hex",
}

// goldenRecords are the records of the segment in testdata, by position.
func goldenRecords() (headers []codec.Header, payloads [][]byte) {
	position := uint64(segmentHeaderBytes)
	for i, x := range []struct {
		kind    codec.Type
		payload string
	}{
		{codec.TypeEpoch, ""}, {codec.TypeTopic, "not a real payload"}, {codec.TypeClock, ""}, {codec.TypeSettle, "neither is this"}, {codec.TypeCleanStop, ""},
	} {
		h := codec.Header{
			Length: uint32(codec.HeaderBytes + len(x.payload)), Type: x.kind, Epoch: 0x65000001, Position: position,
			LeaseMs: 1000 + int64(i), WallMs: 1_700_000_000_000 + int64(i), Synced: 64,
		}
		if x.kind == codec.TypeCleanStop {
			h.Synced = position
		}
		headers, payloads = append(headers, h), append(payloads, []byte(x.payload))
		position += uint64(codec.Padded(int(h.Length)))
	}
	return headers, payloads
}

// goldenBytes is the segment as this code writes it, without the zeroes behind.
func goldenBytes(version uint32) []byte {
	b := make([]byte, segmentHeaderBytes)
	segmentHeader{version, minSegmentBytes, 0}.put(b)
	headers, payloads := goldenRecords()
	for i := range headers {
		record := append(make([]byte, codec.HeaderBytes), payloads[i]...)
		codec.Seal(record, &headers[i], 0, codec.Checksum(0, payloads[i]))
		b = append(b, record...)
		b = append(b, make([]byte, codec.Padded(len(record))-len(record))...)
	}
	return b
}

// TestGoldenSegment: a segment that was written once is read for ever, and this code writes the same bytes.
func TestGoldenSegment(t *testing.T) {
	if *updateGolden {
		if err := os.WriteFile(goldenSegments[formatVersion], []byte(hex.Dump(goldenBytes(formatVersion))), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for version, path := range goldenSegments {
		if path != "" {
			t.Run(fmt.Sprint("version ", version), func(t *testing.T) { testGoldenSegment(t, uint32(version), path) })
		}
	}
}

func testGoldenSegment(t *testing.T, version uint32, path string) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := hex.Dump(goldenBytes(version)); got != string(text) {
		t.Errorf("it is written\n%s, was\n%s", got, text)
	}
	var stored []byte
	for line := range strings.Lines(string(text)) {
		dumped, _, _ := strings.Cut(line, "|")
		for _, word := range strings.Fields(dumped)[1:] {
			var x byte
			if _, err := fmt.Sscanf(word, "%02x", &x); err != nil {
				t.Fatal(err)
			}
			stored = append(stored, x)
		}
	}
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, logDirName), 0o755); err != nil {
		t.Fatal(err)
	}
	stored = append(stored, make([]byte, minSegmentBytes-len(stored))...)
	if err := os.WriteFile(filepath.Join(dir, logDirName, segmentName(0)), stored, 0o644); err != nil {
		t.Fatal(err)
	}
	headers, payloads := goldenRecords()
	i := 0
	l, err := Open(Options{Dir: dir, IO: IOStaged, Logger: slog.New(slog.DiscardHandler)}, func(r Record) error {
		want := headers[i]
		want.CRC = r.Header.CRC
		if r.Header != want || !slices.Equal(r.Payload, payloads[i]) {
			return fmt.Errorf("record %d is %+v %q, want %+v %q", i, r.Header, r.Payload, want, payloads[i])
		}
		i++
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Abort()
	if found := l.Recovery(); i != len(headers) || !found.CleanStop || found.LastEpoch != 0x65000001 {
		t.Fatalf("%d records, %+v", i, found)
	}
}
