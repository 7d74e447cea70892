package codec

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// packBlock returns a block of messages that have no producer.
func packBlock(c Compression, messages ...Message) []byte {
	var p Packer
	for _, m := range messages {
		var v View
		payload, err := m.Append(nil)
		if err = errors.Join(err, v.Parse(payload)); err != nil || !p.HasRoomFor(&v) {
			panic(err)
		}
		p.Add(&v)
	}
	bodies := p.Bodies()
	if c != None {
		if err := bodies.Compress(c); err != nil {
			panic(err)
		}
	}
	return p.Append(nil, &bodies)
}

// blockRecord returns the record of a block of topic 7.
func blockRecord(h Header, block []byte, places []MemberPlace) []byte {
	assigned := make([]byte, MessageAssignedBytes)
	(&MessagePlace{Topic: 7, Queue: places[0].Queue, Offset: places[0].Offset, ID: places[0].ID}).Put(assigned)
	return sealed(&h, assigned, AppendBreaks(bytes.Clone(block), places))
}

func sampleMembers() []Message {
	return []Message{
		{Tag: "tag", Key: "the key", OrderKey: "order-9", Properties: []Property{{"trace", "00-ab"}}, Body: []byte("first")},
		{},
		{OrderKey: "other", Body: repetitive(300)},
	}
}

// wantMembers checks that a record expands to the given messages and places.
func wantMembers(t *testing.T, record []byte, messages []Message, places []MemberPlace) {
	t.Helper()
	var r BlockRecord
	var bodies Bodies
	if err := r.Read(record); err != nil || r.Len() != len(messages) {
		t.Fatalf("%d members, %v", r.Len(), err)
	}
	if err := r.Decompress(&bodies); err != nil {
		t.Fatal(err)
	}
	for i, m := range messages {
		if r.ProducerID != 0 {
			m.ProducerID, m.Sequence = r.ProducerID, r.Sequence+uint64(i)
		}
		want, _ := m.Append(nil)
		h, assigned, payload, err := ReadRecord(r.AppendRecord(nil, i, &bodies))
		p := places[i]
		place := MessagePlace{Topic: 7, Queue: p.Queue, Offset: p.Offset, TagHash: TagHash(m.Tag), ID: p.ID}
		if err != nil || !bytes.Equal(payload, want) || ParseMessagePlace(assigned) != place || h.Born() != p.BornMs || h.Position != r.Position(i) {
			t.Fatalf("member %d is %+v, %+v, %x, %v; want %+v, %x", i, h, ParseMessagePlace(assigned), payload, err, p, want)
		}
	}
}

func blockVector(name string, kind Type) vector {
	h := Header{Type: kind, Epoch: 0x21222324, Position: 0x1000, LeaseMs: 0x3132, WallMs: 0x4142434445, Synced: 0x0800}
	first := MemberPlace{Queue: 0x0506, Offset: 0x08090a0b, ID: NewMessageID(h.Epoch, 0x1080), BornMs: h.WallMs}
	places := []MemberPlace{first, first.next(), first.next().next()}
	places[2].Queue, places[2].Offset = 300, 5
	block := packBlock(None, sampleMembers()...)
	if kind == TypeBlockCopy {
		h.Position, h.WallMs, h.BornMs = 0x9000, h.WallMs+5000, h.WallMs
		places[2].ID, places[2].BornMs = NewMessageID(h.Epoch-1, 0x0400), h.BornMs-70
	} else {
		NumberBlock(block, 0x1112131415161718, 0x2122232425262728)
	}
	return vector{name: name, value: h, bytes: blockRecord(h, block, places), read: func(t *testing.T, b []byte) {
		wantMembers(t, b, sampleMembers(), places)
	}}
}

func randomMembers(r *rand.Rand) (messages []Message, places []MemberPlace) {
	place := MemberPlace{BornMs: 1}
	for range 1 + r.IntN(MaxBlockMembers) {
		m := Message{Tag: string(oddBytes(r, 20)), Key: string(oddBytes(r, 20)), OrderKey: string(oddBytes(r, 20)), Body: repetitive(r.IntN(150))}
		if r.IntN(3) == 0 {
			m.Properties = []Property{{"name", string(oddBytes(r, 20))}}
		}
		if place = place.next(); r.IntN(3) == 0 {
			place = MemberPlace{uint16(oddUint(r)), oddUint(r), NewMessageID(uint32(oddUint(r)), oddUint(r)), int64(oddUint(r)) | 1}
		}
		messages, places = append(messages, m), append(places, place)
	}
	return messages, places
}

func TestBlockRoundTrip(t *testing.T) {
	r := newRand(t)
	for i := range 150 {
		messages, places := randomMembers(r)
		block := packBlock([]Compression{None, S2, Zstd}[i%3], messages...)
		NumberBlock(block, r.Uint64N(2), r.Uint64N(1000))
		record := blockRecord(Header{Type: TypeBlockCopy, Position: 64, BornMs: places[0].BornMs}, block, places)
		wantMembers(t, record, messages, places)
	}
}

func TestBlocksThatLieAreRefused(t *testing.T) {
	good := packBlock(None, sampleMembers()...)
	const row0, row2 = blockFixedBytes, blockFixedBytes + 2*MemberRowBytes
	for name, change := range map[string]func(b []byte){
		"unknown compression":      func(b []byte) { b[1] = 3 },
		"no member":                func(b []byte) { b[2] = 0 },
		"too many members":         func(b []byte) { b[2] = MaxBlockMembers + 1 },
		"one member more":          func(b []byte) { b[2]++ },
		"reserved byte":            func(b []byte) { b[3] = 1 },
		"fewer stored bytes":       func(b []byte) { b[4]-- },
		"more stored bytes":        func(b []byte) { b[1], b[7] = byte(S2), 0xff },
		"sequences overflow":       func(b []byte) { le.PutUint64(b[16:], 1<<64-2) },
		"wrong index":              func(b []byte) { b[row2] = 1 },
		"longer tag":               func(b []byte) { b[row2+1]++ },
		"properties end too early": func(b []byte) { b[row0+4]-- },
		"expands too far":          func(b []byte) { b[1] = byte(S2); le.PutUint16(b[row2+6:], MaxBlockBytes) },
	} {
		bad := bytes.Clone(good)
		change(bad)
		if _, err := new(Block).Parse(bad); !errors.Is(err, ErrMessage) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for n := range good {
		if _, err := new(Block).Parse(good[:n]); !errors.Is(err, ErrMessage) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
	}
}

func TestUndecodableBodiesShowNoByteOfTheBlock(t *testing.T) {
	block := packBlock(S2, sampleMembers()...)
	var b Block
	var bodies Bodies
	if _, err := b.Parse(block[:len(block):len(block)]); err != nil || b.Compression != S2 || b.Decompress(&bodies) != nil {
		t.Fatal(b.Compression, err)
	}
	copy(b.storedBodies[2:], bytes.Repeat([]byte{0xff}, 8))
	if err := b.Decompress(&bodies); !errors.Is(err, ErrMessage) {
		t.Fatal(err)
	}
	for i, want := range sampleMembers() {
		var v View
		if err := v.Parse(b.AppendPayload(nil, i, &bodies)); err != nil {
			t.Fatal(err)
		}
		m := v.Message()
		if _, err := m.Decompress(); (err == nil) != (len(want.Body) == 0) || !bytes.Equal(m.Body, make([]byte, len(want.Body))) || m.OrderKey != want.OrderKey {
			t.Errorf("member %d is %+v, and decompressing it gives %v", i, m, err)
		}
	}
}

func TestRanksOrderTheMessagesOfASend(t *testing.T) {
	single, _ := (&Message{}).Append(nil)
	block := func(ranks ...uint16) []byte { return AppendRanks(packBlock(None, Message{}, Message{}), ranks) }
	var s SendEntries
	want := []SentMessage{{2, 1, 0}, {0, 0, 0}, {1, -1, 0}, {2, 1, 1}, {0, 0, 1}}
	if err := s.Parse([][]byte{block(1, 4), single, block(0, 3)}, 5); err != nil || !slices.Equal(s.Messages, want) {
		t.Errorf("%v, %v", s.Messages, err)
	}
	for name, entries := range map[string][][]byte{
		"too few ranks":        {block(0)},
		"too many ranks":       {block(0, 1, 2)},
		"twice in a block":     {block(0, 0)},
		"twice in the request": {block(0, 1), block(1, 2)},
		"descending":           {block(1, 0)},
		"past the end":         {single, block(0, 3)},
		"too many messages":    {block(0, 1), block(2, 3), block(4, 5)},
	} {
		if err := s.Parse(entries, 5); !errors.Is(err, ErrMessage) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// checkExpansion checks that every member of a parsed block becomes a valid message of the announced length, and
// returns the sum of those lengths.
func checkExpansion(t *testing.T, b *Block) (total int) {
	var bodies Bodies
	if err := b.Decompress(&bodies); err != nil && !errors.Is(err, ErrMessage) {
		t.Fatalf("%T: %v", err, err)
	}
	for i := range b.Len() {
		var v View
		payload := b.AppendPayload(nil, i, &bodies)
		if err := v.Parse(payload); err != nil || len(payload) != b.PayloadBytes(i) || !bytes.Equal(v.Tag, b.Tag(i)) || !bytes.Equal(v.OrderKey, b.OrderKey(i)) {
			t.Fatalf("member %d has %d of %d bytes: %v", i, len(payload), b.PayloadBytes(i), err)
		}
		total += len(payload)
	}
	if total > MaxBlockBytes+b.Len()*(messageFixedBytes+producerBytes) {
		t.Fatalf("the block expands to %d bytes", total)
	}
	return total
}

// FuzzBlock checks that a block which parses expands to valid messages of bounded size.
func FuzzBlock(f *testing.F) {
	for _, c := range []Compression{None, S2, Zstd} {
		f.Add(packBlock(c, sampleMembers()...))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var b Block
		rest, err := b.Parse(data)
		if err != nil {
			if !errors.Is(err, ErrMessage) {
				t.Fatalf("%T: %v", err, err)
			}
			return
		}
		if len(b.Packed)+len(rest) != len(data) {
			t.Fatalf("%d and %d bytes of %d", len(b.Packed), len(rest), len(data))
		}
		checkExpansion(t, &b)
	})
}

// FuzzBlockRecord checks that a record which parses expands to valid records, and that its places survive a new
// encoding.
func FuzzBlockRecord(f *testing.F) {
	for _, kind := range []Type{TypeBlock, TypeBlockCopy} {
		f.Add(blockVector("", kind).bytes)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		const payloadAt = HeaderBytes + MessageAssignedBytes
		if len(data) < payloadAt {
			return
		}
		h := ParseHeader(data)
		h.Length = uint32(len(data))
		var r, again BlockRecord
		if err := r.Parse(&h, data[HeaderBytes:], data[payloadAt:]); err != nil {
			if !errors.Is(err, ErrNoRecord) {
				t.Fatalf("%T: %v", err, err)
			}
			return
		}
		checkExpansion(t, &r.Block)
		var bodies Bodies
		_ = r.Decompress(&bodies)
		for i := range r.Len() {
			record := r.AppendRecord(nil, i, &bodies)
			if _, assigned, _, err := ReadRecord(record); err != nil || len(record) != r.RecordBytes(i) || ParseMessagePlace(assigned) != r.Place(i) {
				t.Fatalf("member %d has %d of %d bytes: %v", i, len(record), r.RecordBytes(i), err)
			}
		}
		first := r.places[0]
		if first.ID != NewMessageID(first.ID.Parts()) { // no broker writes such an id, and a break cannot express it
			return
		}
		err := again.Parse(&h, data[HeaderBytes:], AppendBreaks(bytes.Clone(r.Packed), r.places[:r.Len()]))
		if err != nil || !reflect.DeepEqual(again.places, r.places) {
			t.Fatalf("the places change: %v", err)
		}
	})
}

func TestBlockThatInflatesItsLengthsCountsWithItsOwnSize(t *testing.T) {
	entry := packBlock(S2, sampleMembers()...)
	le.PutUint16(entry[blockFixedBytes+6:], 65_535) // the length of the first body
	if messages, bytes := ExpandedSize(entry); messages != 1 || bytes != len(entry) {
		t.Errorf("%d messages of %d bytes, want 1 of %d", messages, bytes, len(entry))
	}
}

// FuzzSendEntries checks that the entries of an accepted SEND give each message exactly one rank, and that ExpandedSize
// is a bound.
func FuzzSendEntries(f *testing.F) {
	single, _ := (&Message{Body: []byte("single")}).Append(nil)
	f.Add(AppendRanks(packBlock(S2, sampleMembers()...), []uint16{0, 2, 5}), single, AppendRanks(packBlock(None, sampleMembers()...), []uint16{1, 4, 6}))
	f.Fuzz(func(t *testing.T, a, b, c []byte) {
		const maxMessages = 200
		entries, messages := [][]byte{a, b, c}, 0
		for _, entry := range entries {
			n, _ := ExpandedSize(entry)
			messages += n
		}
		var s SendEntries
		if err := s.Parse(entries, maxMessages); err != nil {
			if !errors.Is(err, ErrMessage) {
				t.Fatalf("%T: %v", err, err)
			}
			return
		}
		seen := map[SentMessage]bool{}
		for rank, m := range s.Messages {
			if seen[m] || IsBlock(entries[m.Entry]) != (m.Block >= 0) || m.Block >= 0 && s.Blocks[m.Block].Rank(int(m.Member)) != rank {
				t.Fatalf("rank %d is %+v", rank, m)
			}
			seen[m] = true
			if _, bound := ExpandedSize(entries[m.Entry]); m.Block >= 0 && m.Member == 0 && checkExpansion(t, &s.Blocks[m.Block].Block) > bound {
				t.Fatalf("entry %d expands to more than %d bytes", m.Entry, bound)
			}
		}
		if len(seen) != messages || messages > maxMessages {
			t.Fatalf("%d messages, of which %d were announced", len(seen), messages)
		}
	})
}
