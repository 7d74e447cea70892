// Package testbubble prepares a process for tests that run in testing/synctest bubbles.
package testbubble

import (
	"net"

	"github.com/leasemq/leasemq/codec"
)

// Prepare is for TestMain. The compressors and the resolver create channels for the whole process at their first use.
// If that use is in a bubble, the next use in another test crashes the process, so Prepare uses each of them once.
func Prepare() {
	for _, c := range []codec.Compression{codec.Zstd, codec.S2} {
		m := codec.Message{Body: make([]byte, 1000)}
		if err := m.Compress(c); err != nil {
			panic(err)
		}
		if _, err := m.Decompress(); err != nil {
			panic(err)
		}
	}
	_, _ = net.LookupPort("tcp", "http")
	_, _ = net.LookupHost("localhost")
}
