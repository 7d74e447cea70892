package client

import (
	"fmt"
	"slices"
	"unsafe"
	"weak"

	"github.com/leasemq/leasemq/codec"
)

// The broker limits an answer by its stored bytes, and one answer can expand to gigabytes. A message lives as long as
// any other message of its answer, so it must not keep a large expanded body in memory. It refers to such a body weakly,
// except while a handler has the message.

// Body returns the body that the sender passed. The caller must not modify it. Body returns the error of Err, or an
// error if the body cannot be decompressed within the size limit.
//
// Body copies nothing, except to decompress. A handler gets the same slice from each call. Outside a handler, a message
// does not keep a decompressed body of over 4 KiB in memory: Body returns the same slice while the program still uses
// it, and otherwise may decompress the body again.
func (m *StoredMessage) Body() ([]byte, error) {
	switch {
	case m.err != nil:
		return nil, m.err
	case m.compression == codec.None:
		return m.payload[len(m.payload)-int(m.storedBodyBytes):], nil
	}
	for {
		known := m.expanded.Load()
		if body := known.bytes(m.expandedBodyBytes()); body != nil {
			return body, nil
		}
		v := m.view()
		packed := codec.Message{Compression: v.Compression, RawBytes: v.RawBytes, Body: v.Body}
		body, err := packed.Decompress()
		if err != nil {
			return nil, fmt.Errorf("leasemq: message %s: %w", m.ID, err)
		}
		body = slices.Clip(body)
		reference := &expandedBody{strong: body}
		if known != pinnedBeforeUse && m.hasLargeCompressedBody() {
			*reference = expandedBody{firstByte: weak.Make(&body[0])}
		}
		if m.expanded.CompareAndSwap(known, reference) {
			return body, nil
		}
	}
}

// expandedBodyBytes returns the length of the result of Body, without decompressing anything.
func (c *contents) expandedBodyBytes() int {
	if c.compression == codec.None {
		return int(c.storedBodyBytes)
	}
	return codec.RawBytes(c.payload)
}

func (c *contents) hasLargeCompressedBody() bool {
	return c.compression != codec.None && c.expandedBodyBytes() > maxSmallBytes
}

// pinBody makes m keep the result of Body until unpinBody is called. It must be called before any call of Body.
func (m *StoredMessage) pinBody() {
	if m.hasLargeCompressedBody() {
		m.expanded.Store(pinnedBeforeUse)
	}
}

// unpinBody makes m forget the result of Body. A weak reference to it would slow down every job with such a body.
func (m *StoredMessage) unpinBody() {
	if m.hasLargeCompressedBody() {
		m.expanded.Store(nil)
	}
}

// expandedBody is an immutable reference to a decompressed body. At most one of its fields is set.
type expandedBody struct {
	strong    []byte
	firstByte weak.Pointer[byte]
}

// pinnedBeforeUse marks a message whose handler has not called Body yet.
var pinnedBeforeUse = new(expandedBody)

// bytes returns the body, which has the given length, or nil if e is nil or the body has been collected.
func (e *expandedBody) bytes(length int) []byte {
	if e == nil {
		return nil
	}
	if first := e.firstByte.Value(); first != nil {
		return unsafe.Slice(first, length)
	}
	return e.strong
}
