package delay

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"sort"
)

// The topic list of a run file says which blocks contain entries of each topic, so that listing one topic need not read
// the blocks of others. It follows the entries and is divided into parts. Each part covers a range of consecutive entry
// blocks and is sorted by topic, so a file of any size can be written with little memory. If the list cannot be read, a
// reader falls back to reading all blocks.

// topicBlock is an element of the topic list. It says that an entry block contains entries of a topic.
type topicBlock struct{ topic, block uint32 }

func byTopic(a, b topicBlock) int {
	return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.block, b.block))
}

const (
	topicBlockBytes = 8
	// A block of the topic list holds topicsPerBlock elements, and a part has partBlocks blocks. The last block of a
	// part, and the last part, may hold fewer.
	topicsPerBlock = 510
	partBlocks     = 128
)

const _ = uint(blockBytes - 16 - topicsPerBlock*topicBlockBytes)

// putTopics encodes one block of the topic list into b. The block's part covers the entry blocks from first to last.
func putTopics(b []byte, list []topicBlock, first, last uint32, id, block uint64) {
	clear(b[:blockBytes])
	for i, x := range list {
		binary.LittleEndian.PutUint32(b[i*topicBlockBytes:], x.topic)
		binary.LittleEndian.PutUint32(b[i*topicBlockBytes+4:], x.block)
	}
	binary.LittleEndian.PutUint32(b[blockBytes-16:], first)
	binary.LittleEndian.PutUint32(b[blockBytes-12:], last)
	binary.LittleEndian.PutUint32(b[blockBytes-8:], uint32(len(list)))
	binary.LittleEndian.PutUint32(b[blockBytes-4:], blockSum(b, id, block))
}

// parseTopics verifies one block of the topic list and appends its elements to dst. last is the last entry block that
// the block's part covers.
func parseTopics(dst []topicBlock, b []byte, id, block uint64) (list []topicBlock, last uint32, err error) {
	n := int(binary.LittleEndian.Uint32(b[blockBytes-8:]))
	if binary.LittleEndian.Uint32(b[blockBytes-4:]) != blockSum(b, id, block) || n == 0 || n > topicsPerBlock {
		return dst, 0, errors.New("the topic list is damaged")
	}
	for i := range n {
		x := b[i*topicBlockBytes:]
		dst = append(dst, topicBlock{binary.LittleEndian.Uint32(x), binary.LittleEndian.Uint32(x[4:])})
	}
	return dst, binary.LittleEndian.Uint32(b[blockBytes-12:]), nil
}

// noteTopics adds the topics of the current entry block to the pending part of the topic list. It first writes that
// part if it is full.
func (w *runWriter) noteTopics() error {
	if len(w.topics)+blockEntries > topicsPerBlock*partBlocks {
		if w.header.topicsAt == 0 { // more entries will follow, so start the list after the most that there can be
			w.header.topicsAt = max((w.maxEntries+blockEntries-1)/blockEntries, w.blocks+1)
		}
		if err := w.writeTopicPart(); err != nil {
			return err
		}
	}
	from := len(w.topics)
	for i := range w.block {
		w.topics = append(w.topics, topicBlock{w.block[i].Topic, uint32(w.blocks)})
	}
	slices.SortFunc(w.topics[from:], byTopic)
	w.topics = w.topics[:from+len(slices.Compact(w.topics[from:]))]
	return nil
}

// writeTopicPart sorts and writes the pending part of the topic list.
func (w *runWriter) writeTopicPart() error {
	if len(w.topics) == 0 {
		return nil
	}
	first, last := w.topics[0].block, w.topics[len(w.topics)-1].block
	slices.SortFunc(w.topics, byTopic)
	raw := make([]byte, 0, (len(w.topics)/topicsPerBlock+1)*blockBytes)
	at := w.header.topicsAt + w.header.topicBlocks
	for list := range slices.Chunk(w.topics, topicsPerBlock) {
		n := len(raw)
		raw = raw[:n+blockBytes]
		putTopics(raw[n:], list, first, last, w.header.id, w.header.topicsAt+w.header.topicBlocks)
		w.header.topicBlocks++
	}
	w.topics = w.topics[:0]
	return writeAt(w.file, raw, blockBytes*int64(1+at))
}

// topicReader uses the topic list of a run to find, in order, the blocks that contain entries of one topic.
type topicReader struct {
	topic   uint32
	found   []topicBlock // the next matching entry blocks
	next    uint64       // the block of the topic list to read when found is exhausted
	begun   bool
	readAll bool // the topic list cannot be read, so every block must be read
	raw     [blockBytes]byte
	buffer  []topicBlock
}

// seek returns the first entry block at or after from that may contain the topic, and the number n, at most limit, of
// consecutive such blocks. ok is false if there is none.
func (t *topicReader) seek(r *run, from uint64, limit int) (block uint64, n int, ok bool) {
	for !t.readAll && r.topicBlocks > 0 {
		for len(t.found) > 0 && uint64(t.found[0].block) < from {
			t.found = t.found[1:]
		}
		if len(t.found) > 0 {
			block = uint64(t.found[0].block)
			for n < len(t.found) && n < limit && uint64(t.found[n].block) == block+uint64(n) {
				n++
			}
			return block, n, true
		}
		if t.begun && t.next >= r.topicBlocks {
			return 0, 0, false
		}
		if err := t.readMore(r, from); err != nil {
			t.readAll = true
		}
	}
	return from, limit, true
}

// readMore reads the next relevant block of the topic list, and sets found to the topic's entry blocks at or after from
// that it names.
func (t *topicReader) readMore(r *run, from uint64) (err error) {
	read := func(at uint64) (list []topicBlock, last uint32) {
		if err == nil {
			if _, err = r.file.ReadAt(t.raw[:], blockBytes*int64(1+r.topicsAt+at)); err == nil {
				t.buffer, last, err = parseTopics(t.buffer[:0], t.raw[:], r.id, r.topicsAt+at)
			}
		}
		return t.buffer, last
	}
	if !t.begun {
		t.begun = true
		parts := int((r.topicBlocks + partBlocks - 1) / partBlocks)
		t.next = partBlocks * uint64(sort.Search(parts, func(i int) bool {
			_, last := read(uint64(i) * partBlocks)
			return uint64(last) >= from
		}))
		if t.next >= r.topicBlocks {
			return err
		}
	}
	end := min((t.next/partBlocks+1)*partBlocks, r.topicBlocks)
	want := topicBlock{t.topic, uint32(from)}
	if t.next%partBlocks == 0 { // in a new part, find the last block that does not begin after want
		begin := t.next
		behind := sort.Search(int(end-begin), func(i int) bool {
			list, _ := read(begin + uint64(i))
			return err != nil || byTopic(list[0], want) > 0
		})
		t.next = begin + uint64(max(behind-1, 0))
	}
	list, _ := read(t.next)
	if err != nil {
		return err
	}
	i, _ := slices.BinarySearchFunc(list, want, byTopic)
	j, _ := slices.BinarySearchFunc(list, topicBlock{t.topic, 1<<32 - 1}, byTopic)
	if t.found = list[i:j]; j < len(list) {
		t.next = end
	} else {
		t.next++
	}
	return nil
}
