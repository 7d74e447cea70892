package protocol

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"testing"
)

// walker decodes bytes using only a layout, and records the value of every field.
type walker struct {
	t       *testing.T
	layouts map[string][]field
	what    string
	b       []byte
	at      int
	values  map[string][]string // more than one way to write a value
}

func (w *walker) take(n int) []byte {
	if w.at+n > len(w.b) {
		w.t.Fatalf("%s: the layout wants %d bytes at %d of %d", w.what, n, w.at, len(w.b))
	}
	w.at += n
	return w.b[w.at-n : w.at]
}

func (w *walker) number(n int) uint64 {
	var b [8]byte
	copy(b[:], w.take(n))
	return binary.LittleEndian.Uint64(b[:])
}

func (w *walker) note(name string, values ...string) {
	if w.values[name] != nil {
		w.t.Errorf("%s: two fields are called %q", w.what, name)
	}
	w.values[name] = values
}

func (w *walker) noteBytes(name string, b []byte) {
	w.note(name, fmt.Sprintf("bytes 0x%x", b), strconv.Quote(string(b)))
}

// numberOf is the value of a field that was read before.
func (w *walker) numberOf(name string) int {
	values := w.values[name]
	if len(values) == 0 {
		w.t.Fatalf("%s: %s is used and was not read", w.what, name)
	}
	n, _ := strconv.Atoi(values[0])
	return n
}

// walk follows fields. Their names get the prefix, and their offsets count from where w is.
func (w *walker) walk(fields []field, prefix string) {
	base := w.at
	for _, f := range fields {
		if f.Flag != 0 && w.numberOf(prefix+"flags")&f.Flag == 0 {
			continue
		}
		if (f.Feature != "" || f.Since != 0) && w.at == len(w.b) { // without the feature or the version
			if f.Type != "list" && f.Name != "origin" {
				w.note(prefix+f.Name, "0", "false", `""`)
			}
			continue
		}
		if f.Offset != nil && *f.Offset != w.at-base {
			w.t.Errorf("%s: %s%s is said to be at %d and lies at %d", w.what, prefix, f.Name, *f.Offset, w.at-base)
		}
		w.read(f, prefix, prefix+f.Name)
	}
}

// read takes one field, which is to be noted under name.
func (w *walker) read(f field, prefix, name string) {
	began := w.at
	switch f.Type {
	case "u8", "u16", "u32", "u64":
		size, _ := strconv.Atoi(f.Type[1:])
		w.note(name, fmt.Sprint(w.number(size/8)))
	case "i32":
		w.note(name, fmt.Sprint(int32(w.number(4))))
	case "bool":
		w.note(name, fmt.Sprint(w.number(1) == 1))
	case "zero":
		if w.number(1) != 0 {
			w.t.Errorf("%s: the byte at %d is not zero", w.what, w.at-1)
		}
	case "bytes16":
		w.noteBytes(name, w.take(16))
	case "bytes32":
		w.noteBytes(name, w.take(32))
	case "bytes80":
		w.noteBytes(name, w.take(80))
	case "short":
		w.noteBytes(name, w.take(int(w.number(1))))
	case "medium":
		w.noteBytes(name, w.take(int(w.number(2))))
	case "long":
		w.noteBytes(name, w.take(int(w.number(4))))
	case "bytes":
		w.noteBytes(name, w.take(w.numberOf(prefix+f.Length)))
	case "bytes[]":
		for i := range w.numberOf(prefix + f.List + " count") {
			entry := fmt.Sprintf("%s%s[%d] ", prefix, f.List, i)
			w.noteBytes(entry+f.Name, w.take(w.numberOf(entry+f.Length)))
		}
	case "layout":
		w.walk(w.layouts[f.Layout], name+" ")
		return
	case "list":
		n := int(w.number(4))
		w.note(name+" count", fmt.Sprint(n))
		for i := range n {
			if entry := fmt.Sprintf("%s[%d]", name, i); len(f.Entry) == 1 {
				w.read(f.Entry[0], "", entry)
			} else {
				w.walk(f.Entry, entry+" ")
			}
		}
	default:
		w.t.Fatalf("%s: unknown type %q of %s", w.what, f.Type, f.Name)
	}
	if f.Layout != "" {
		w.within(f, name, w.at-began)
	}
}

// within decodes the contents of the last field that was read, which are one or more values of its layout.
func (w *walker) within(f field, name string, size int) {
	inner := &walker{w.t, w.layouts, w.what + ", " + name, w.b[:w.at], w.at - size, w.values}
	if f.Type != "bytes" {
		inner.at += 4 // the length of a long
		inner.walk(w.layouts[f.Layout], name+" ")
	} else {
		n := 0
		for ; inner.at < w.at; n++ {
			inner.walk(w.layouts[f.Layout], fmt.Sprintf("%s[%d] ", name, n))
		}
		delete(w.values, name)
		w.note(name+" count", fmt.Sprint(n))
	}
	if inner.at != w.at {
		w.t.Errorf("%s: the layout ends %d bytes early", inner.what, w.at-inner.at)
	}
}
