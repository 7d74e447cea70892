package codec

import "slices"

// An entry of a SEND is a single message or a block. A block is followed by a u16 for each member, its rank, which is
// its number among all messages of the request. The single messages have the remaining ranks, in their order. A sender
// can thus group the messages by queue, while the order of the request and of its results stays that of the ranks.
const rankBytes = 2

// AppendRanks ends the entry of a block.
func AppendRanks(dst []byte, ranks []uint16) []byte {
	for _, rank := range ranks {
		dst = le.AppendUint16(dst, rank)
	}
	return dst
}

// ExpandedSize returns how many messages an entry of a SEND has, and the length of their payloads. An invalid block
// counts as one message, so that its refusal waits for no room.
func ExpandedSize(entry []byte) (messages, bytes int) {
	if !IsBlock(entry) {
		return 1, len(entry)
	}
	var b Block
	if _, err := b.Parse(entry); err != nil {
		return 1, len(entry)
	}
	for i := range b.Len() {
		bytes += b.PayloadBytes(i)
	}
	return b.Len(), bytes
}

// SentBlock is a block in a SEND.
type SentBlock struct {
	Block
	ranks []byte
}

// Rank returns the rank of member i.
func (b *SentBlock) Rank(i int) int { return int(le.Uint16(b.ranks[i*rankBytes:])) }

// SentMessage says where a message of a SEND is.
type SentMessage struct {
	Entry  int32 // the index of its entry
	Block  int32 // the index in SendEntries.Blocks, or -1 for a single message
	Member int32 // its index in that block
}

// SendEntries holds the parsed blocks of a SEND, and the order of its messages. Its memory is reused for the next
// request.
type SendEntries struct {
	Blocks []SentBlock
	// Messages is indexed by rank.
	Messages []SentMessage
}

// Parse validates the blocks among the entries of a SEND that may have up to maxMessages messages. It does not look
// into single messages. The error wraps ErrMessage.
func (s *SendEntries) Parse(entries [][]byte, maxMessages int) error {
	total := len(entries)
	s.Blocks = s.Blocks[:0]
	for _, entry := range entries {
		if !IsBlock(entry) {
			continue
		}
		s.Blocks = append(s.Blocks, SentBlock{})
		b := &s.Blocks[len(s.Blocks)-1]
		if err := b.parse(entry); err != nil {
			return err
		}
		if total += b.Len() - 1; total > maxMessages {
			return invalidBlock("brings its request to more than %d messages", maxMessages)
		}
	}
	return s.sortByRank(entries, total)
}

func (b *SentBlock) parse(entry []byte) (err error) {
	if b.ranks, err = b.Parse(entry); err != nil {
		return err
	}
	if len(b.ranks) != b.Len()*rankBytes {
		return invalidBlock("of %d members is followed by %d bytes of ranks", b.Len(), len(b.ranks))
	}
	return b.CheckCompressed()
}

// sortByRank fills Messages, of which there are total.
func (s *SendEntries) sortByRank(entries [][]byte, total int) error {
	s.Messages = slices.Grow(s.Messages[:0], total)[:total]
	for rank := range s.Messages {
		s.Messages[rank] = SentMessage{Block: -1}
	}
	block := int32(0)
	for e, entry := range entries {
		if !IsBlock(entry) {
			continue
		}
		b := &s.Blocks[block]
		for i := range b.Len() {
			rank := b.Rank(i)
			if rank >= total || s.Messages[rank].Block >= 0 || i > 0 && rank < b.Rank(i-1) {
				return invalidBlock("has the rank %d, which is taken, out of order, or not below %d", rank, total)
			}
			s.Messages[rank] = SentMessage{Entry: int32(e), Block: block, Member: int32(i)}
		}
		block++
	}
	rank := 0
	for e, entry := range entries {
		if IsBlock(entry) {
			continue
		}
		for s.Messages[rank].Block >= 0 {
			rank++
		}
		s.Messages[rank].Entry = int32(e)
		rank++
	}
	return nil
}
