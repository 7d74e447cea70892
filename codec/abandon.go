package codec

// TypeAbandon ends leases whose time ran out while their holder was absent. It exists since format version 7.
const TypeAbandon Type = 84

// Abandon is like Expire, but each lease counts as a session loss instead of an expiry.
type Abandon Expire

func (*Abandon) Type() Type { return TypeAbandon }

func (r *Abandon) Append(dst []byte) []byte { return (*Expire)(r).Append(dst) }

func (r *Abandon) Decode(b []byte) error { return (*Expire)(r).Decode(b) }
