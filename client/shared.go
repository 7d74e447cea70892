package client

import (
	"crypto/sha256"

	"github.com/leasemq/leasemq/protocol"
)

// shareSession derives the nonce of a shared session from its name. The broker answers a registration that repeats the
// nonce of a live session with that session. The nonce is no secret: the broker checks the session's user.
func shareSession(r *protocol.RegisterRequest, o *RegisterOptions) error {
	switch {
	case !o.Shared:
		return nil
	case o.ConsumerID == "" && o.After == nil:
		return invalid(protocol.OpRegister, "a shared session needs a ConsumerID")
	case o.CloseGrace != 0:
		return invalid(protocol.OpRegister, "a shared session cannot have a CloseGrace, because it outlives connections")
	}
	sum := sha256.Sum256([]byte("shared session\x00" + r.Group + "\x00" + r.ConsumerID))
	copy(r.Nonce[:], sum[:])
	return nil
}

// Detach stops the heartbeats of the session without unregistering it. Later calls fail with ErrClosed. The session
// keeps its leases until its timeout, or for longer if another process has joined it (RegisterOptions.Shared).
func (s *Session) Detach() { s.end(ErrClosed) }
