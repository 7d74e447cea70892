package protocol

import "crypto/sha256"

// TokenProperty is the property with the random part of a job's id, which only its sender knows.
const TokenProperty = "django-token"

// Origin is what a result remembers of its message, so that a reader can check whose result it is after the message has
// been deleted. The worker sends it with the result, and the broker stores and returns it without reading it.
type Origin struct {
	BodyHash [16]byte // see HashOfBody
	Tag      string
	Token    string // the value of TokenProperty, or ""
}

// HashOfBody returns the first half of the SHA-256 of a body that is not compressed.
func HashOfBody(body []byte) [16]byte {
	sum := sha256.Sum256(body)
	return [16]byte(sum[:])
}

// Encode returns o as FINISH carries it, or nil if that would take more than MaxFieldBytes.
func (o *Origin) Encode() []byte {
	const lengths = 2
	n := len(o.BodyHash) + lengths + len(o.Tag) + len(o.Token)
	if n > MaxFieldBytes {
		return nil
	}
	return appendShort(appendShort(append(make([]byte, 0, n), o.BodyHash[:]...), o.Tag), o.Token)
}

// ParseOrigin reverses Encode. ok is false if b is empty or malformed. Later versions may add fields, so it ignores extra
// bytes.
func ParseOrigin(b []byte) (o Origin, ok bool) {
	r := reader{b: b, body: "origin"}
	copy(o.BodyHash[:], r.take("body hash", len(o.BodyHash)))
	r.text("tag", MaxFieldBytes, &o.Tag)
	r.text("token", MaxFieldBytes, &o.Token)
	return o, r.err == nil
}

// OriginsBytes returns how many bytes at the end of a FINISH its origins take, which must not be an empty list.
func OriginsBytes(origins [][]byte) int {
	const countBytes = 4
	n := countBytes
	for _, origin := range origins {
		n += 1 + len(origin)
	}
	return n
}
