package protocol

// CheckpointRequest stores data with a message for its next holder, and replaces any earlier checkpoint. It does not
// change the lease's deadline or its renewals. The answer is an AckAnswer with one result.
//
//wire:layout "CHECKPOINT request" Session Receipt Data:medium,max=MaxCheckpointBytes
type CheckpointRequest struct {
	Session uint64
	Receipt []byte
	Data    []byte // at most MaxCheckpointBytes; empty removes the checkpoint
}
