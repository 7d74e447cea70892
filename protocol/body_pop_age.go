package protocol

import "encoding/binary"

// AgePopAnswer subtracts elapsedMs from the remaining time of each lease in an encoded POP answer, down to 0. body must
// be a valid answer with the status OK.
func AgePopAnswer(body []byte, elapsedMs uint32) {
	for i := range int(binary.LittleEndian.Uint32(body[16:])) {
		field := body[popHeadBytes+i*LeaseRowBytes+20:]
		remainingMs := binary.LittleEndian.Uint32(field)
		binary.LittleEndian.PutUint32(field, remainingMs-min(remainingMs, elapsedMs))
	}
}
