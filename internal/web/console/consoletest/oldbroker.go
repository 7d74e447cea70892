package consoletest

import (
	"io"
	"net"

	"github.com/leasemq/leasemq/protocol"
)

// unassigned is an opcode that no broker serves.
const unassigned protocol.Opcode = 0x7e

// withoutOpcode returns a connection to the broker on which the broker refuses op as unknown.
func withoutOpcode(broker net.Conn, op protocol.Opcode) net.Conn {
	near, far := net.Pipe()
	go copyFrames(broker, far, op, unassigned)
	go copyFrames(far, broker, unassigned, op)
	return near
}

// copyFrames copies frames and replaces the opcode from with to. It closes both connections when one of them fails.
func copyFrames(dst, src net.Conn, from, to protocol.Opcode) {
	defer dst.Close()
	defer src.Close()
	head := make([]byte, protocol.HeaderBytes)
	for {
		if _, err := io.ReadFull(src, head); err != nil {
			return
		}
		h, err := protocol.ParseHeader(head)
		if err != nil {
			return
		}
		if h.Opcode == from {
			h.Opcode = to
		}
		if _, err := dst.Write(h.Append(nil)); err != nil {
			return
		}
		if _, err := io.CopyN(dst, src, int64(h.BodyLen)); err != nil {
			return
		}
	}
}
