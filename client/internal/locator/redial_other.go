//go:build !linux

package locator

import (
	"net"
	"time"
)

// kernelRoundTrip returns 0, which means that the round trip is unknown.
func kernelRoundTrip(net.Conn) time.Duration { return 0 }
