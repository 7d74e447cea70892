// Package fastlogin makes passwords as cheap to hash as the protocol allows. Tests that log in often import it for this
// side effect.
package fastlogin

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func init() {
	if !testing.Testing() {
		panic("fastlogin weakens passwords, so only tests may import it")
	}
	protocol.PasswordIterations = protocol.MinIterations
}
