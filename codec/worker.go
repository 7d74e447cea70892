package codec

// WorkersFormat is the first format version that records which sessions are workers, and which values the rules of a group
// have without them.
const WorkersFormat = 16

// TypeWorker says that a live session has sent a declaration.
const TypeWorker Type = 154

// RowWorker is a Worker. It follows the rows of the sessions.
const RowWorker RowKind = 154

// Worker has what a new leader must know about a session before it hears the session's declaration.
//
//wire:record
type Worker struct {
	Session     uint64
	MaxFailures uint8 // the limit that the session has stated, or 0
}

// Type returns TypeWorker.
func (*Worker) Type() Type { return TypeWorker }
