// Package clienthook gives this module access to operations of package client that are not part of its API. It adds no
// dependency to applications.
//
// [Of] returns those operations for a Client, a Producer or a Delivery. client/internals.go lists them. Do not add a
// variable to this package. A request that only tools make belongs in package plumbing.
package clienthook

import (
	"sync/atomic"
	"syscall"
)

// Door is embedded in a type of package client, and names the type T that has its internal operations. It has no size, and
// exports no field or method, so it adds nothing to the API.
type Door[T any] struct{}

func (Door[T]) opensTo(T) {}

// Of returns the internal operations of owner.
func Of[O interface{ opensTo(T) }, T ~struct{ Owner O }](owner O) T { return T{owner} }

// ClientIsRelease0_13 is renamed in each release, so that the module otelleasemq of another release does not compile. That
// module uses internal packages, whose behavior can change.
const ClientIsRelease0_13 = true

// UsesOutbox reports that package outbox has made a row in this process. Package client reads it.
var UsesOutbox atomic.Bool

// ShareSocket gives another process a copy of a socket, until unshare is called.
type ShareSocket func(socket syscall.Conn) (unshare func(), err error)
