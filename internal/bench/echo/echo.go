// Package echo gives "leasemq bench ceiling" an upper bound for the send rate. It combines the broker's network server
// and log without the engine between them.
package echo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// Options configure Serve.
type Options struct {
	Listen string
	Dir    string // the directory of the log, which is never read
	IO     string
}

// server does only the network's and the log's share of a SEND. It decodes frames, computes checksums, copies each
// message into the log's ring buffer, and sends an answer of the same size as the broker's. It keeps no index or state,
// and never flushes or waits for the log.
//
// mu stands for the broker's journal lock. The log wakes the event loops that found it full.
type server struct {
	log     *mmaplog.Log
	mu      sync.Mutex
	stalled atomic.Bool

	wakesMu sync.Mutex
	wakes   []func()
}

// Serve runs the echo server until ctx ends. It logs the "listening on" line that bench.StartChild waits for.
func Serve(ctx context.Context, o Options, log io.Writer) (err error) {
	logger := slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelInfo}))
	e := &server{}
	failed := make(chan error, 1)
	e.log, err = mmaplog.Open(mmaplog.Options{
		Dir: o.Dir, IO: mmaplog.IOMode(o.IO), Policy: mmaplog.SyncNever, Logger: logger,
		OnCommit: e.room, OnRoom: e.room, OnFail: func(err error) { failed <- err },
	}, func(mmaplog.Record) error { return nil })
	if err != nil {
		return fmt.Errorf("echo: %w", err)
	}
	defer e.log.Abort()
	if err := e.log.Start(1, 0, 0); err != nil {
		return fmt.Errorf("echo: %w", err)
	}
	front, err := netserver.Listen(netserver.Options{
		Listen: o.Listen, Logger: logger,
		NewHandler: func(wake func()) netserver.Handler {
			e.wakesMu.Lock()
			defer e.wakesMu.Unlock()
			e.wakes = append(e.wakes, wake)
			return &eventLoop{e: e}
		},
	})
	if err != nil {
		return fmt.Errorf("echo: %w", err)
	}
	logger.Info("listening on " + front.Addr().String())
	select {
	case <-ctx.Done():
	case <-front.Done():
		err = front.Err()
	case err = <-failed:
	}
	return errors.Join(err, front.Close(), e.log.Sync()) // Abort drops what is only in the ring
}

// room wakes the event loops if any of them waits for room in the log.
func (e *server) room() {
	if !e.stalled.Swap(false) {
		return
	}
	e.wakesMu.Lock()
	defer e.wakesMu.Unlock()
	for _, wake := range e.wakes {
		wake()
	}
}

// eventLoop is the handler of one event loop.
type eventLoop struct {
	e        *server
	request  protocol.SendRequest
	sums     []uint32
	assigned [codec.MessageAssignedBytes]byte
}

var _ netserver.Handler = (*eventLoop)(nil)

func (*eventLoop) Open(netconn.Peer)    {}
func (*eventLoop) Close(netconn.Peer)   {}
func (*eventLoop) Wake()                {}
func (*eventLoop) Drain()               {}
func (*eventLoop) Pending() int         { return 0 }
func (l *eventLoop) Flush(netconn.Peer) { l.e.log.Kick() }

func (l *eventLoop) Frame(p netconn.Peer, h protocol.Header, body []byte) bool {
	answer := protocol.Header{Opcode: h.Opcode, Flags: protocol.FlagAnswer, RequestID: h.RequestID}
	out := p.Out()
	at := len(out)
	switch h.Opcode {
	case protocol.OpHello:
		// A client refuses a broker that lacks any other feature.
		const lacking = protocol.FeatureLogin | protocol.FeatureCluster | protocol.FeatureRelayed | protocol.FeatureWills
		a := protocol.HelloAnswer{
			Version: protocol.NewestVersion, BrokerID: "echo", Epoch: 1, CreditBytes: netserver.DefaultCreditBytes,
			MaxFrameBytes: protocol.MaxFrameBytes, MaxBodyBytes: protocol.MaxBodyBytes, Features: protocol.Features &^ lacking,
		}
		out = a.Append(protocol.BeginFrame(out, answer))
	case protocol.OpSend:
		if err := l.request.Decode(body); err != nil {
			p.Fail(protocol.Invalid, err.Error())
			return true
		}
		if !l.copy() {
			return false
		}
		result := protocol.SendResult{Offset: l.e.log.Appended()}
		results := 0
		for _, entry := range l.request.Messages {
			messages, _ := codec.ExpandedSize(entry)
			results += messages
		}
		out = protocol.AppendSendAnswerHead(protocol.BeginFrame(out, answer), results)
		for range results {
			out = protocol.AppendSendResult(out, &result)
		}
	default: // for example, the creation of a topic
		out = protocol.BeginFrame(out, answer)
	}
	protocol.EndFrame(out, at)
	p.SetOut(out)
	return true
}

// copy appends the request's messages to the log. It returns false if the log has no room now.
func (l *eventLoop) copy() bool {
	l.sums = l.sums[:0]
	bytes := 0
	for _, m := range l.request.Messages {
		l.sums = append(l.sums, codec.Checksum(0, m))
		bytes += codec.Padded(codec.HeaderBytes + codec.MessageAssignedBytes + len(m))
	}
	e := l.e
	e.mu.Lock()
	defer e.mu.Unlock()
	if !hasRoom(e.log, bytes) {
		e.stalled.Store(true)
		if !hasRoom(e.log, bytes) { // the log may have made room before it saw the flag
			return false
		}
	}
	for i, m := range l.request.Messages {
		h := codec.Header{Type: codec.TypeMessage}
		e.log.Append(&h, l.assigned[:], m, l.sums[i])
	}
	return true
}

// roomSlack is reserved in the ring buffer and on disk for the padding at the end of a segment.
const roomSlack = 64 << 10

func hasRoom(l *mmaplog.Log, bytes int) bool {
	return l.RingFree() > bytes+roomSlack && l.DiskFree() > int64(bytes+roomSlack)
}
