package dedup

import (
	"encoding/binary"
	"testing"
	"time"
)

func benchTable(b testing.TB) *Table {
	t := New()
	t.OnViolation = func(what string) { b.Fatal(what) }
	return t
}

// BenchmarkSequenceInOrder checks and applies the messages of one producer whose window is full.
func BenchmarkSequenceInOrder(b *testing.B) {
	t := benchTable(b)
	at := placeOf(7)
	sequence := uint64(0)
	send := func() {
		sequence++
		if v, _ := t.CheckSequence(5, sequence); v != Fresh {
			b.Fatal(v)
		}
		t.ApplySequence(5, sequence, at, int64(sequence/1000))
	}
	for sequence < 2*window {
		send()
	}
	b.ReportAllocs()
	for b.Loop() {
		send()
	}
}

// BenchmarkSequenceManyProducers does the same for 1,000 producers in turn, with a full table.
func BenchmarkSequenceManyProducers(b *testing.B) {
	t := benchTable(b)
	at := placeOf(7)
	n := uint64(0)
	send := func() {
		n++
		producer, sequence := 1+n%1000, 1+n/1000
		if v, _ := t.CheckSequence(producer, sequence); v != Fresh {
			b.Fatal(v)
		}
		t.ApplySequence(producer, sequence, at, int64(n)*keepMs/(4<<20))
	}
	for n < 8<<20+window {
		send()
	}
	b.ReportAllocs()
	for b.Loop() {
		send()
	}
}

// BenchmarkSingleMessages stores the only message of a new producer while 8 million others are known.
func BenchmarkSingleMessages(b *testing.B) {
	t := benchTable(b)
	at := placeOf(7)
	n := uint64(0)
	send := func() {
		n++
		producer := n * 0x9e3779b97f4a7c15
		if v, _ := t.CheckSequence(producer, 1); v != Fresh {
			b.Fatal(v)
		}
		t.ApplySequence(producer, 1, at, int64(n)*keepMs/8_000_000)
	}
	for n < 10_000_000 {
		send()
	}
	b.ReportAllocs()
	for b.Loop() {
		send()
	}
}

// BenchmarkSequenceLeap fills a window and then jumps past it. The metric leap-ns measures only the jump, which is the
// most expensive kind of record.
func BenchmarkSequenceLeap(b *testing.B) {
	t := benchTable(b)
	sequence, leaps := uint64(0), time.Duration(0)
	for b.Loop() {
		for range window {
			sequence++
			t.ApplySequence(5, sequence, Place{}, 0)
		}
		sequence += 1 << 30
		start := time.Now()
		t.ApplySequence(5, sequence, Place{}, 0)
		leaps += time.Since(start)
	}
	b.ReportMetric(float64(leaps.Nanoseconds())/float64(b.N), "leap-ns")
}

// BenchmarkUniqueKey checks and applies a new key in a full table, which also evicts one key. It excludes hashing,
// which the broker does before it takes the journal lock.
func BenchmarkUniqueKey(b *testing.B) {
	for _, known := range []struct {
		name string
		keys uint64
	}{{"100k", 100_000}, {"4M", 4 << 20}} {
		b.Run(known.name, func(b *testing.B) {
			t := benchTable(b)
			at := placeOf(7)
			n := uint64(0)
			send := func() {
				n++
				h := KeyHash{n * 0x9e3779b97f4a7c15, n}
				if v, _ := t.CheckKey(3, h, int64(n)); v != Fresh {
					b.Fatal(v)
				}
				t.ApplyKey(3, h, at, int64(known.keys), int64(n))
			}
			for n < 2*known.keys {
				send()
			}
			b.ReportAllocs()
			for b.Loop() {
				send()
			}
		})
	}
}

// BenchmarkHash hashes a key of 36 bytes.
func BenchmarkHash(b *testing.B) {
	key := make([]byte, 36)
	b.ReportAllocs()
	for b.Loop() {
		binary.LittleEndian.PutUint64(key, Hash(key)[0])
	}
}
