// Package sealed keeps programs from implementing task.Sender except by embedding one, so that the interface can grow.
package sealed

// Sender is the part of task.Sender that only types which embed a SenderMark have.
type Sender interface{ isSenderOfLeasemq() }

// SenderMark implements Sender. Embed it under an unexported alias, so that programs cannot name it.
type SenderMark struct{}

func (SenderMark) isSenderOfLeasemq() {}
