package codec

// TypeAbandon ends leases whose time ran out while their holder was absent. It exists since format version 7.
const TypeAbandon Type = 84

// Abandon is like Expire, but each lease counts as a session loss instead of an expiry.
//
//wire:record
type Abandon Expire

func (*Abandon) Type() Type { return TypeAbandon }
