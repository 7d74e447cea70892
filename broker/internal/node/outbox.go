package node

import (
	"strings"
	"sync"
	"time"
)

const (
	// outboxRelayInfo begins the client info of a relay of any version.
	outboxRelayInfo = "leasemq outbox relay"
	// relayRestartTime is how long a relay that has disconnected is expected back.
	relayRestartTime = 10 * time.Minute
	// relayReconnectTime is how long a new leader expects the relays of the previous one. It covers a client's longest
	// back-off and a restart by systemd, which take 5 s each.
	relayReconnectTime = 15 * time.Second
)

// OutboxRelays tracks whether the relay of an outbox may send to this node. It stores nothing, and does not need the
// journal lock. All times are readings of Clock.Mono.
type OutboxRelays struct {
	assumed bool // see broker.Options.AssumeOutbox

	mu            sync.Mutex
	connected     int
	expectedUntil time.Duration
}

// NoteHello must be called for the first HELLO of each connection.
func (rs *OutboxRelays) NoteHello(clientInfo string) {
	if strings.HasPrefix(clientInfo, outboxRelayInfo) {
		rs.mu.Lock()
		defer rs.mu.Unlock()
		rs.connected++
	}
}

// NoteClose must be called at the end of each connection.
func (rs *OutboxRelays) NoteClose(clientInfo string, now time.Duration) {
	if strings.HasPrefix(clientInfo, outboxRelayInfo) {
		rs.mu.Lock()
		defer rs.mu.Unlock()
		rs.connected--
		rs.expectedUntil = now + relayRestartTime
	}
}

// ExpectReconnects allows for the relays that were connected before this node began to lead.
func (rs *OutboxRelays) ExpectReconnects(now time.Duration) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.expectedUntil = max(rs.expectedUntil, now+relayReconnectTime)
}

// MayExist reports whether a relay is connected, expected or assumed.
func (rs *OutboxRelays) MayExist(now time.Duration) bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.assumed || rs.connected > 0 || now < rs.expectedUntil
}
