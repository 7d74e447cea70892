package inspect

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// Every record of state has a name, and is decoded.
func TestEveryRecordOfStateIsKnown(t *testing.T) {
	known := 0
	for n := range 256 {
		r := codec.NewStateRecord(codec.Type(n))
		if r == nil {
			continue
		}
		known++
		if name := TypeName(r.Type()); int(r.Type()) != n || strings.HasPrefix(name, "TYPE_") {
			t.Errorf("%T has type %d, not %d, and is called %s", r, r.Type(), n, name)
		}
		var s stateDecoder
		if got, err := s.decode(r.Type(), r.Append(nil)); err != nil || got == nil {
			t.Errorf("%T is decoded to %+v, %v", r, got, err)
		}
	}
	if known < 14 {
		t.Errorf("only %d records of state", known)
	}
}

// Verify reports a snapshot with an unknown row as damaged.
func TestEveryDocumentedRowIsKnown(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/file-formats.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := newRows()
	documented := regexp.MustCompile(`\brow (\d+), ([A-Z_]+)`).FindAllStringSubmatch(string(page), -1)
	for _, match := range documented {
		if kind, _ := strconv.Atoi(match[1]); rows[codec.RowKind(kind)] == nil {
			t.Errorf("the row %s is unknown", match[2])
		}
	}
	if len(documented) != len(rows) {
		t.Errorf("%d rows are documented, but %d are known", len(documented), len(rows))
	}
}
