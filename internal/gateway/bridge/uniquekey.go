package bridge

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// A client's message id consists of a MAC address, a process id, a second and a counter, so threads and containers can
// produce the same ids. The unique key of a message is therefore its id, keySeparator, and a digest of the message and
// its sender. "leasemq message show" relies on this form to find a message by its id, and a shard to accept it.

const (
	keySeparator   = "#"
	keyDigestBytes = 16
	maxIDBytes     = protocol.MaxFieldBytes - len(keySeparator) - 2*keyDigestBytes
)

// uniqueKey returns a key that is the same only if one client sends the same message with the same id again. The
// properties of m must already include those that carry its other fields.
func uniqueKey(id, sender string, m *client.Message) string {
	fields := make([]byte, 0, 256)
	add := func(s string) { fields = append(binary.AppendUvarint(fields, uint64(len(s))), s...) }
	for _, s := range []string{sender, m.Tag, m.Key, m.OrderKey} {
		add(s)
	}
	fields = binary.AppendUvarint(fields, uint64(len(m.Properties)))
	for _, p := range m.Properties {
		add(p.Name)
		add(p.Value)
	}
	digest := sha256.New()
	digest.Write(fields)
	digest.Write(m.Body)
	return id + keySeparator + hex.EncodeToString(digest.Sum(nil)[:keyDigestBytes])
}

// senderID returns the message id in a unique key. Older gateways stored the id alone.
func senderID(key string) string {
	if i := strings.LastIndex(key, keySeparator); i > 0 && len(key)-i == len(keySeparator)+2*keyDigestBytes {
		return key[:i]
	}
	return key
}
