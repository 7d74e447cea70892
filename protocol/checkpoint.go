package protocol

var _ Body = (*CheckpointRequest)(nil)

// CheckpointRequest stores data with a message for its next holder, and replaces any earlier checkpoint. It does not
// change the lease's deadline or its renewals. The answer is an AckAnswer with one result.
type CheckpointRequest struct {
	Session uint64
	Receipt []byte
	Data    []byte // at most MaxCheckpointBytes; empty removes the checkpoint
}

func (m *CheckpointRequest) Append(dst []byte) []byte {
	return appendMedium(appendShort(appendU64(dst, m.Session), m.Receipt), m.Data)
}

func (m *CheckpointRequest) Decode(b []byte) error {
	r := reader{b: b, body: "CHECKPOINT request"}
	m.Session = r.u64("session")
	m.Receipt = r.short("receipt")
	m.Data = r.medium("data", MaxCheckpointBytes)
	return r.done()
}
