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
// Body copies nothing, except to decompress. Later calls return the same slice until the handler that has the message
// returns, and for as long as the program uses that slice. After that, a decompressed body of over 4 KiB is garbage,
// and the next call decompresses it again.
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
		isStrong := known == pinnedBeforeUse || !m.hasLargeCompressedBody()
		if m.expanded.CompareAndSwap(known, referTo(body, isStrong)) {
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

// unpinBody lets the result of Body become garbage, once the program no longer uses it.
func (m *StoredMessage) unpinBody() {
	if !m.hasLargeCompressedBody() || m.expanded.CompareAndSwap(pinnedBeforeUse, nil) {
		return
	}
	if known := m.expanded.Load(); known != nil && known.strong != nil {
		m.expanded.Store(referTo(known.strong, false))
	}
}

// expandedBody is an immutable reference to a decompressed body. At most one of its fields is set.
type expandedBody struct {
	strong    []byte
	firstByte weak.Pointer[byte]
}

// pinnedBeforeUse marks a message whose handler has not called Body yet.
var pinnedBeforeUse = new(expandedBody)

// referTo returns a reference to body, which must not be empty unless isStrong is set.
func referTo(body []byte, isStrong bool) *expandedBody {
	if isStrong {
		return &expandedBody{strong: body}
	}
	return &expandedBody{firstByte: weak.Make(&body[0])}
}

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
