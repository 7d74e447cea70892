package codec

// Forget frees memory in the deduplication table by dropping the oldest producer sequence numbers before they expire.
//
//wire:record
type Forget struct {
	Chunks uint32 // number of chunks to drop; each holds up to 16 consecutive sequence numbers
}

// TypeAnswered drops sequence numbers that their producer will not send again. It exists since format version 9.
const TypeAnswered Type = 97

// Answered frees memory in the deduplication table by dropping sequence numbers that a producer will not send again.
//
//wire:record
type Answered struct {
	Producer uint64
	Sequence uint64 // the producer has finished with all numbers up to and including this one
}

// Type returns TypeAnswered.
func (*Answered) Type() Type { return TypeAnswered }
