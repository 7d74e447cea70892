package remoting

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const (
	// MaxBatch limits the messages of one send.
	MaxBatch = 16384
	// maxProperties limits what is decoded. The broker's limit is lower.
	maxProperties = 128
	// maxMessageBytes leaves room for the header of a frame.
	maxMessageBytes = MaxFrameBytes - 1024
	maxZstdWindow   = 32 << 20

	endOfName, endOfValue        = "\x01", "\x02"
	messageMagic          uint32 = 0xdaa320a7
	bornHostIsIPv6               = 1 << 4
	storeHostIsIPv6              = 1 << 5
)

// emptyZlibStream stands in for an empty body. Java clients before 5.3.2 fail on a body without bytes, and then commit
// the whole batch without running it.
var emptyZlibStream = []byte{0x78, 0x9c, 0x03, 0, 0, 0, 0, 0x01}

// Sent is a message in a send.
type Sent struct {
	Flag       int32
	Properties string
	Body       []byte
}

// ParseBatch splits the body of a batch send. The bodies of the messages are slices of b.
func ParseBatch(b []byte) (messages []Sent, err error) {
	d := decoder{rest: b}
	for len(d.rest) > 0 && len(messages) < MaxBatch {
		d.take(12) // the size, and two unused fields
		flag, body := int32(d.number(4)), d.sized(4)
		messages = append(messages, Sent{flag, string(d.sized(2)), body})
	}
	if d.short || len(d.rest) > 0 || len(messages) == 0 {
		return nil, malformed("a batch must consist of 1 to %d whole messages", MaxBatch)
	}
	return messages, nil
}

// ParseProperties decodes the properties of a message. Like RocketMQ, it ignores entries without a name or a value.
func ParseProperties(text string) (map[string]string, error) {
	properties := map[string]string{}
	for entry := range strings.SplitSeq(text, endOfValue) {
		if name, value, _ := strings.Cut(entry, endOfName); name != "" && value != "" {
			properties[name] = value
		}
		if len(properties) > maxProperties {
			return nil, malformed("a message has too many properties")
		}
	}
	return properties, nil
}

// CanCarry reports whether text can be the name or the value of a property. The protocol cannot escape its separators.
func CanCarry(text string) bool {
	return text != "" && !strings.Contains(text, endOfName) && !strings.Contains(text, endOfValue)
}

// AppendProperties encodes the properties that the protocol can carry.
func AppendProperties(b []byte, properties map[string]string) []byte {
	for name, value := range properties {
		if CanCarry(name) && CanCarry(value) {
			b = append(append(b, name...), endOfName...)
			b = append(append(b, value...), endOfValue...)
		}
	}
	return b
}

// Decompress returns the original body of a send with a system flag. It fails as soon as that exceeds maxBytes.
func Decompress(body []byte, systemFlag int64, maxBytes int) ([]byte, error) {
	if systemFlag&Compressed == 0 {
		return body, nil
	}
	switch source := bytes.NewReader(body); systemFlag & algorithmMask {
	case 0, Zlib:
		r, err := zlib.NewReader(source)
		return readDecompressed(r, err, maxBytes)
	case LZ4:
		return readDecompressed(lz4.NewReader(source), nil, maxBytes)
	case Zstd:
		r, err := zstd.NewReader(source, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxZstdWindow))
		if err == nil {
			defer r.Close()
		}
		return readDecompressed(r, err, maxBytes)
	}
	return nil, malformed("the body is compressed with an unknown algorithm")
}

// Gunzip returns the original of a body that a gRPC client has compressed, if it fits into a frame.
func Gunzip(body []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(body))
	return readDecompressed(r, err, maxMessageBytes)
}

func readDecompressed(r io.Reader, openErr error, maxBytes int) (body []byte, err error) {
	if err = openErr; err == nil {
		body, err = io.ReadAll(io.LimitReader(r, int64(maxBytes)+1))
	}
	switch {
	case err != nil:
		return nil, malformed("the body cannot be decompressed: %v", err)
	case len(body) > maxBytes:
		return nil, malformed("the decompressed body exceeds the limit of %d bytes", maxBytes)
	}
	return body, nil
}

// Delivered is a message in the response to a pull, or in the check of a transaction.
type Delivered struct {
	Topic            string
	Queue            int
	Offset           int64 // both in the queue and in the commit log
	Flag             int32
	Failures         int
	BornAt, StoredAt time.Time
	BornHost         netip.AddrPort
	StoreHost        netip.AddrPort // where clients report some failures, instead of the address in the route
	Properties       map[string]string
	Body             []byte
}

// Append appends the encoded message to b. It returns b and an error for a message that a client could not decode.
func (m *Delivered) Append(b []byte) ([]byte, error) {
	const fixedBytes = 123 // at most
	properties := AppendProperties(make([]byte, 0, 512), m.Properties)
	size := fixedBytes + len(m.Topic) + len(properties) + len(m.Body)
	if len(m.Topic) > math.MaxInt8 || len(properties) > math.MaxInt16 || size > maxMessageBytes {
		return b, errors.New("the body, the properties or the topic's name are too long for a classic RocketMQ client")
	}
	body, systemFlag := m.Body, 0
	if len(body) == 0 {
		body, systemFlag = emptyZlibStream, Compressed
	}
	if m.BornHost.Addr().Unmap().Is6() {
		systemFlag |= bornHostIsIPv6
	}
	if m.StoreHost.Addr().Unmap().Is6() {
		systemFlag |= storeHostIsIPv6
	}
	start := len(b)
	b = appendNumber(slices.Grow(b, size), 4, 0) // the size
	b = appendNumber(b, 4, messageMagic)
	b = appendNumber(b, 4, crc32.ChecksumIEEE(body)&math.MaxInt32)
	b = appendNumber(b, 4, m.Queue)
	b = appendNumber(b, 4, m.Flag)
	b = appendNumber(b, 8, m.Offset)
	b = appendNumber(b, 8, m.Offset)
	b = appendNumber(b, 4, systemFlag)
	b = appendNumber(b, 8, m.BornAt.UnixMilli())
	b = appendHost(b, m.BornHost)
	b = appendNumber(b, 8, m.StoredAt.UnixMilli())
	b = appendHost(b, m.StoreHost)
	b = appendNumber(b, 4, m.Failures)
	b = appendNumber(b, 8, 0) // the offset of a prepared transaction
	b = appendSized(b, 4, body)
	b = appendSized(b, 1, m.Topic)
	b = appendSized(b, 2, properties)
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start))
	return b, nil
}

func appendHost(b []byte, host netip.AddrPort) []byte {
	ip := cmp.Or(host.Addr().Unmap(), netip.IPv4Unspecified())
	return appendNumber(append(b, ip.AsSlice()...), 4, int(host.Port()))
}
