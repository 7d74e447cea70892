package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// AppendBlock is like AppendRun for the members of a block, which it stores in one record. crc is the checksum of
// b.Packed. members has one element for each member, whose Message needs no payload. The caller must have checked
// Journal.Format.
func (tx *Tx) AppendBlock(topicSlot uint32, b *codec.Block, crc uint32, members []RunMessage) codec.Header {
	t := tx.State.Topics
	topic, queueSlots := t.At(topicSlot).ID, t.QueuesOf(topicSlot)
	h := tx.header(codec.TypeBlock)
	tx.Changes += uint64(len(members) - 1)

	// The breaks decide the length of the record, and so its position. They need only the distances between the ids.
	places := tx.blockPlaces(queueSlots, members)
	tx.payload = codec.AppendBreaks(tx.payload[:0], places)
	position := tx.j.log.Next(&h, codec.HeaderBytes+codec.MessageAssignedBytes+len(b.Packed)+len(tx.payload))

	// The last row decides how many digits of the ids are the position, so that all of them have the same random digits.
	last := len(members) - 1
	epoch, lastSerial := tx.messageID(position + uint64(codec.MemberRowAt(last))).Parts()
	for i := range members {
		m, id := &members[i], codec.NewMessageID(epoch, lastSerial-uint64(last-i)*codec.MemberRowBytes)
		m.Place.Topic, m.Place.Offset, m.Place.TagHash, m.Place.ID = topic, places[i].Offset, m.TagHash, id
	}
	first := members[0].Place
	tx.putBlock(&h, &first, b.Packed, crc)
	if h.Position != position {
		panic(fmt.Sprintf("broker: the record was appended at position %d instead of %d", h.Position, position))
	}
	for i := range members {
		m := &members[i]
		tx.State.Appended(&h, &m.Place, topicSlot, queueSlots[m.Place.Queue], &m.Sending)
	}
	if tx.shadow != nil {
		tx.applyToShadow(&h, tx.assigned[:], append(b.Packed[:len(b.Packed):len(b.Packed)], tx.payload...))
	}
	return h
}

// blockPlaces returns the queues and offsets that the members get, with ids that count from 0.
func (tx *Tx) blockPlaces(queueSlots []uint32, members []RunMessage) []codec.MemberPlace {
	if len(tx.queueCounts) < len(queueSlots) {
		tx.queueCounts = make([]uint8, len(queueSlots))
	}
	places := tx.places[:len(members)]
	for i := range members {
		queue := members[i].Place.Queue
		offset := tx.State.Topics.Queue(queueSlots[queue]).Next + uint64(tx.queueCounts[queue])
		places[i] = codec.MemberPlace{Queue: queue, Offset: offset, ID: codec.NewMessageID(0, uint64(i)*codec.MemberRowBytes)}
		tx.queueCounts[queue]++
	}
	for i := range places {
		tx.queueCounts[places[i].Queue] = 0
	}
	return places
}

// putBlock appends the record of a block whose breaks are in tx.payload. It does not publish the record.
func (tx *Tx) putBlock(h *codec.Header, first *codec.MessagePlace, packed []byte, crc uint32) {
	first.TagHash = 0
	first.Put(tx.assigned[:])
	tx.j.log.AppendParts(h, tx.assigned[:], packed, tx.payload, codec.Checksum(crc, tx.payload))
}

// AppendBlockCopy appends and applies copies of messages of one topic, which packed has as its members. places has the
// place of each, and crc is the checksum of packed.
func (tx *Tx) AppendBlockCopy(topic uint32, packed []byte, crc uint32, places []codec.MemberPlace) {
	h := tx.header(codec.TypeBlockCopy)
	h.BornMs = places[0].BornMs
	tx.payload = codec.AppendBreaks(tx.payload[:0], places)
	tx.putBlock(&h, &codec.MessagePlace{Topic: topic, Queue: places[0].Queue, Offset: places[0].Offset, ID: places[0].ID}, packed, crc)
	tx.Publish()
	payload := append(packed[:len(packed):len(packed)], tx.payload...)
	tx.applyToShadow(&h, tx.assigned[:], payload)
	if err := tx.State.Apply(&h, tx.assigned[:], payload); err != nil {
		panic(fmt.Sprintf("broker: %v", err))
	}
}
