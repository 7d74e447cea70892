package clienthook

import "syscall"

// ShareSocket gives another process a copy of a socket, until unshare is called.
type ShareSocket func(socket syscall.Conn) (unshare func(), err error)

// ShareWill makes a *client.Client pass the socket of each later will to share. The will then takes effect only when the
// other process has ended too.
var ShareWill func(client any, share ShareSocket)

// AvoidWillBehindProxy makes a *client.Client use the close grace instead of a will on every connection that leads through
// a proxy. Call it before any consumer runs.
var AvoidWillBehindProxy func(client any)
