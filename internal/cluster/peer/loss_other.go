//go:build !linux

package peer

// Retransmissions returns 0, because the number is known only on Linux.
func (c *Conn) Retransmissions() int { return 0 }
