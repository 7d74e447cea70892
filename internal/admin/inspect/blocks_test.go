package inspect_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/admin/inspect"
)

var onlyBlocks = inspect.Filter{Types: []codec.Type{codec.TypeBlock}}

// sendBlock sends messages without keys to the topic orders, as one block.
func (r *rig) sendBlock(prefix string, n int) []client.SendResult {
	r.t.Helper()
	var messages []*client.Message
	for i := range n {
		messages = append(messages, &client.Message{Tag: fmt.Sprint("tag", i), Body: fmt.Append(nil, prefix, i, strings.Repeat(".", 200))})
	}
	results, err := r.c.Producer(client.ProducerOptions{Create: true}).SendBatch(r.t.Context(), "orders", messages)
	if err != nil {
		r.t.Fatal(err)
	}
	return results
}

// withThreeBlocks returns a stopped broker, and the lines of its second block, which has ten members.
func withThreeBlocks(t *testing.T) (r *rig, second []*inspect.Line) {
	r = newRig(t, nil)
	for _, prefix := range []string{"first", "second", "third"} {
		r.sendBlock(prefix, 10)
	}
	r.stop()
	r.clean("before")
	lines := r.dump(onlyBlocks)
	if len(lines) != 30 || lines[10].Block.Members != 10 {
		t.Fatalf("%d messages are in blocks", len(lines))
	}
	return r, lines[10:20]
}

func TestDumpShowsTheSameMessagesWithAndWithoutBlocks(t *testing.T) {
	var queue uint16 = 3
	filters := []inspect.Filter{
		{Types: []codec.Type{codec.TypeMessage}, Body: true}, {Key: "k-body 7"}, {Topic: "mail", Types: []codec.Type{codec.TypeMessage}},
		{Queue: &queue, Offsets: &inspect.OffsetRange{From: 1, To: 2}},
	}
	shown := func(blocks bool) (texts []string) {
		r := newRig(t, nil)
		r.blocks = blocks
		r.busy()
		r.stop()
		if got := r.clean("stopped").RecordsByType["BLOCK"]; (got > 0) != blocks {
			t.Fatalf("the log has %d blocks", got)
		}
		for i, f := range filters {
			lines := slices.DeleteFunc(r.dump(f), func(l *inspect.Line) bool { return l.ID == "" })
			if len(lines) == 0 {
				t.Fatalf("filter %d matches nothing", i)
			}
			for _, l := range lines {
				texts = append(texts, fmt.Sprintln(i, l.Type, l.Topic, *l.Queue, *l.Offset, l.Key, l.Tag, string(l.Body), l.Born))
			}
		}
		slices.Sort(texts)
		return texts
	}
	if with, without := shown(true), shown(false); !slices.Equal(with, without) {
		t.Errorf("with blocks:\n%s\nwithout:\n%s", with, without)
	}
}

func TestDumpOfOneMemberShowsNoNeighbor(t *testing.T) {
	r, second := withThreeBlocks(t)
	want := second[4]
	id := idOf(t, want.ID)
	for name, f := range map[string]inspect.Filter{
		"id": {ID: &id}, "position": {From: want.Position, To: want.Position + 1}, "limit": {From: want.Position, Limit: 1},
	} {
		f.Body = true
		lines := r.dump(f)
		if len(lines) != 1 || string(lines[0].Body) != "second4"+strings.Repeat(".", 200) || lines[0].Tag != "tag4" || lines[0].Compression != "s2" {
			t.Fatalf("by %s: %+v", name, lines)
		}
		text, err := json.Marshal(lines[0])
		block := fmt.Sprintf(`"block":{"position":%d,"size":%d,"member":4,"members":10}`, second[0].Position-uint64(codec.MemberRowAt(0)), want.Block.Size)
		if err != nil || !strings.Contains(string(text), block) {
			t.Errorf("by %s: %s, %v", name, text, err)
		}
	}
}

func TestVerifyNamesTheMessagesOfADamagedBlock(t *testing.T) {
	for name, at := range map[string]int{"header": 8, "id": 97, "row": codec.MemberRowAt(3) + 6, "bodies": 270} {
		t.Run(name, func(t *testing.T) {
			r, second := withThreeBlocks(t)
			path, offset := r.segmentOf(second[0].Block.Position)
			flip(t, path, offset+int64(at))
			var want []inspect.DamagedMessage
			for _, l := range second {
				want = append(want, inspect.DamagedMessage{Topic: "orders", Queue: *l.Queue, Offset: *l.Offset, ID: l.ID, Position: l.Position})
			}
			if report := r.verify(); report.Good || !slices.Equal(report.Damaged, want) {
				t.Errorf("the report names %+v, want %+v", report.Damaged, want)
			}
		})
	}
}

func TestVerifyNamesADamagedSingleMessage(t *testing.T) {
	r := newRig(t, nil)
	sent := r.send("orders", "first", "second", "third")
	r.stop()
	_, position := idOf(t, sent[1].ID.String()).Birth()
	path, offset := r.segmentOf(position)
	flip(t, path, offset+70)
	if got := r.verify().Damaged; len(got) != 1 || got[0].ID != sent[1].ID.String() || got[0].Offset != sent[1].Offset {
		t.Errorf("the report names %+v, want %+v", got, sent[1])
	}
}

func TestVerifyFindsContradictionsInBlocks(t *testing.T) {
	for words, change := range map[string]func(raw []byte){
		"a BLOCK record has a correct checksum but cannot be decoded": func(raw []byte) { raw[codec.MemberRowAt(1)]++ },
		"a BLOCK record carries the id":                               func(raw []byte) { raw[96] ^= 8 },
		"messages are missing":                                        func(raw []byte) { raw[72]++ },
		"do not match its record":                                     func(raw []byte) { raw[codec.MemberRowAt(10)]++ }, // a tag
	} {
		r, second := withThreeBlocks(t)
		r.forge(second[0].Block.Position, change)
		r.finds(words)
	}
	r, second := withThreeBlocks(t)
	path, at := r.entry(1, *second[0].Queue, *second[0].Offset)
	overwrite(t, path, at, putUint64(second[1].Position))
	r.finds("two index entries for one message", fmt.Sprintf("queue %d offset %d:", *second[1].Queue, *second[1].Offset))
}

func TestCopiesInBlocksAreComparedAndNamed(t *testing.T) {
	r := shortenedAfter(t, func(r *rig) { r.sendBlock("kept", 5) })
	r.cover()
	r.stop()
	r.clean("shortened")
	copies := r.dump(inspect.Filter{Types: []codec.Type{codec.TypeCopy}, Body: true})
	if len(copies) != 5 || copies[4].Block == nil || !copies[4].Born.Before(copies[4].Stored) || !strings.HasPrefix(string(copies[4].Body), "kept") {
		t.Fatalf("%+v", copies)
	}
	block := copies[0].Block

	r.restoreSegments()
	r.clean("with the originals")
	r.forge(block.Position, func(raw []byte) { raw[bytes.Index(raw, []byte("kept"))]++ })
	r.finds("a BLOCK_COPY record of", "different payload")

	path, offset := r.segmentOf(block.Position)
	flip(t, path, offset+8)
	if got := r.verify().Damaged; len(got) != block.Members || got[0].Offset != *copies[0].Offset || got[0].Topic != "orders" {
		t.Errorf("the report names %+v", got)
	}
}

func TestRepairSetsBlocksAsideWithTheirMessages(t *testing.T) {
	r, second := withThreeBlocks(t)
	p := r.plan(second[0].Block.Position)
	r.repair(p)
	r.open()
	r.clean("repaired")
	aside := slices.DeleteFunc(r.dump(inspect.Filter{Types: onlyBlocks.Types, Aside: true, Body: true}), func(l *inspect.Line) bool { return l.File == "" })
	if p.Messages != 20 || len(aside) != 20 || aside[0].ID != second[0].ID || !strings.HasPrefix(string(aside[19].Body), "third9") {
		t.Errorf("the plan counts %d messages, and %d are aside", p.Messages, len(aside))
	}
}
