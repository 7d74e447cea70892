package protocol

// The limits of results, output and waiting.
const (
	MaxResultBytes = 256 << 10 // one result
	MaxOutputBytes = 1 << 20   // the output of one attempt
	// MaxBatchDataBytes limits the results of one FINISH, and the data of one OUTPUT, unless it has a single entry.
	MaxBatchDataBytes = 1 << 20
	MaxWaitMs         = 20_000 // the await time of one WAIT
	MaxWaits          = 16_384 // unanswered WAITs of one connection
)

// ResultKind says whether a job has a result.
type ResultKind uint8

const (
	ResultNone   ResultKind = 0 // the handler set no result, or the result has expired
	ResultStored ResultKind = 1 // the data is the result, which may be empty
	ResultLost   ResultKind = 2 // the result was discarded, and the data is the reason as text
)

// FinishRequest is an ACK whose entries can carry results. The answer is an AckAnswer. An entry with the status OK and
// ReasonResultLost was acked, but the broker has discarded its result.
//
//wire:layout "FINISH request" Session Entries:max=MaxAckEntries Origins:max=MaxAckEntries,optional
type FinishRequest struct {
	Session uint64
	Entries []FinishEntry // 1 to MaxAckEntries
	// Origins is empty, or has an encoded Origin for each entry, which may be empty. It needs version 3 of the protocol.
	Origins [][]byte
}

// FinishEntry acks one message.
//
//wire:layout snake_case Duplicate ResultKind OutputBytes Receipt Result:long
type FinishEntry struct {
	Duplicate  bool // as in AckEntry
	ResultKind ResultKind
	// OutputBytes is how much output the handler has produced in this attempt, including any that was refused. It lets
	// readers tell whether they have all of it.
	OutputBytes uint32
	Receipt     []byte
	Result      []byte
}

// Validate checks the size of the batch and the kinds of its results. It accepts a result above MaxResultBytes, which
// the broker discards, so that the message is still acked.
func (m *FinishRequest) Validate() error {
	if len(m.Origins) > 0 && len(m.Origins) != len(m.Entries) {
		return invalid(0, "there are %d origins for %d entries", len(m.Origins), len(m.Entries))
	}
	total := 0
	for i := range m.Entries {
		switch x := &m.Entries[i]; {
		case x.ResultKind > ResultLost:
			return invalid(uint64(ResultLost), "entry %d has the unknown result kind %d", i, x.ResultKind)
		case x.ResultKind == ResultNone && len(x.Result) > 0:
			return invalid(0, "entry %d has data, but its result kind says that there is no result", i)
		}
		total += len(m.Entries[i].Result)
	}
	return checkBatchData(len(m.Entries), total)
}

func checkBatchData(entries, bytes int) error {
	if entries > 1 && bytes > MaxBatchDataBytes {
		return &RequestError{
			Status: TooLarge, Detail: MaxBatchDataBytes, Message: "the entries have too much data for one request",
		}
	}
	return checkEntries(entries, MaxAckEntries)
}

// OutputRequest adds to the output of running jobs. The broker keeps output in memory only.
//
//wire:layout "OUTPUT request" Session Entries:max=MaxAckEntries
type OutputRequest struct {
	Session uint64
	Entries []OutputEntry // 1 to MaxAckEntries
}

// OutputEntry is a part of the output of one lease. The broker ignores the bytes that it already has, and a part that
// would leave a gap.
//
//wire:layout Offset Receipt Data:long
type OutputEntry struct {
	Offset  uint32 // of the first byte of Data in the lease's output; see also OutputRevisionShift
	Receipt []byte
	Data    []byte
}

const (
	// OutputRevisionShift is the position of the revision in OutputEntry.Offset, from version 3 of the protocol on. A
	// higher revision replaces the lease's output. An older broker takes it for an excess, and cuts the output.
	OutputRevisionShift = 21
	// MaxOutputRevision is how often the output of one lease can be replaced.
	MaxOutputRevision = 1<<(32-OutputRevisionShift) - 1
)

// OutputAnswer has one result for each entry of an OutputRequest.
//
//wire:layout "OUTPUT answer" Results:max=MaxAckEntries
type OutputAnswer struct {
	Results []OutputResult
}

// OutputResult is the outcome of an OutputEntry.
//
//wire:layout Status Reason Length
type OutputResult struct {
	Status Status
	Reason Reason
	// Length is how many bytes the broker has of the lease's output. The next entry must continue there. After a restart
	// of the broker it is 0.
	Length uint32
}

// Validate checks the size of the batch.
func (m *OutputRequest) Validate() error {
	total := 0
	for i := range m.Entries {
		total += len(m.Entries[i].Data)
	}
	return checkBatchData(len(m.Entries), total)
}
