package grpcapi

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// ServiceName is the gRPC service that the clients call.
	ServiceName = "apache.rocketmq.v2.MessagingService"

	// maxRequestBytes leaves room for the largest body with its properties. gRPC refuses a longer request unread.
	maxRequestBytes = protocol.MaxBodyBytes + 64<<10
	// MaxOtherBytes limits every request but a send.
	MaxOtherBytes = 512 << 10
	// maxEntries limits the messages of one send, and the handles of one ack.
	maxEntries = 1024
	// maxStreams limits the concurrent calls of one connection.
	maxStreams = 1024
	// streamWorkers goroutines serve calls and keep their stacks, which a new goroutine for each call would have to
	// grow again. A call that finds all of them busy gets a new goroutine.
	streamWorkers = 256
	// A connection that has been silent for pingAfter gets a ping, and is closed after pingTimeout without an answer.
	pingAfter, pingTimeout = 15 * time.Second, 15 * time.Second
)

func (g *Gateway) newServer() *grpc.Server {
	s := grpc.NewServer(
		grpc.Creds(handshaker{insecure.NewCredentials()}),
		grpc.InTapHandle(g.limitUnsigned),
		grpc.ConnectionTimeout(10*time.Second),
		grpc.MaxRecvMsgSize(maxRequestBytes),
		grpc.ForceServerCodecV2(boundedCodec{encoding.GetCodecV2(proto.Name)}),
		grpc.MaxHeaderListSize(16<<10),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.NumStreamWorkers(streamWorkers),
		// Fixed windows spare a ping for each burst of calls, with which gRPC would estimate the bandwidth.
		grpc.StaticStreamWindowSize(1<<20),
		grpc.StaticConnWindowSize(4<<20),
		// Pings end the long polls of a client whose machine has died.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingAfter, Timeout: pingTimeout}),
		// Clients send pings on idle connections, which gRPC would answer by closing them.
		grpc.KeepaliveEnforcementPolicy(
			keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)
	s.RegisterService(&grpc.ServiceDesc{
		ServiceName: ServiceName,
		Methods: []grpc.MethodDesc{
			unary(g, "QueryRoute", g.route),
			unary(g, "QueryAssignment", g.assignment),
			unary(g, "Heartbeat", g.heartbeat),
			unary(g, "NotifyClientTermination", g.terminate),
			unary(g, "SendMessage", g.send),
			unary(g, "RecallMessage", g.recall),
			unary(g, "EndTransaction", g.endTransaction),
			unary(g, "AckMessage", g.ack),
			unary(g, "ChangeInvisibleDuration", g.change),
			unary(g, "ForwardMessageToDeadLetterQueue", g.deadLetter),
		},
		Streams: []grpc.StreamDesc{
			{StreamName: "ReceiveMessage", Handler: g.receive, ServerStreams: true},
			{StreamName: "Telemetry", Handler: g.telemetry, ServerStreams: true, ClientStreams: true},
		},
	}, nil)
	return s
}

// boundedCodec refuses requests that would take far more memory once decoded than they take on the wire.
type boundedCodec struct{ encoding.CodecV2 }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if data.Len() <= MaxOtherBytes {
		return c.CodecV2.Unmarshal(data, v)
	}
	if _, send := v.(*wire.SendRequest); !send {
		return fmt.Errorf("the request has %d bytes; the limit is %d", data.Len(), MaxOtherBytes)
	}
	b := data.Materialize()
	for n, rest := 0, b; len(rest) > 0; n++ {
		_, _, size := protowire.ConsumeField(rest)
		if size < 0 {
			return protowire.ParseError(size)
		}
		if n == maxEntries {
			return fmt.Errorf("the request has more than %d messages", maxEntries)
		}
		rest = rest[size:]
	}
	return c.CodecV2.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b)}, v)
}

// reply is the answer to a unary call. Every one has its status in field 1, so a StatusReply can stand in for any.
type reply interface{ GetStatus() *wire.Status }

var replyOK = &wire.StatusReply{Status: statusOK}

// unary describes a method with one request and one reply. An error of handle becomes the reply's status.
func unary[R any](g *Gateway, name string, handle func(context.Context, caller, *R) (reply, error)) grpc.MethodDesc {
	handler := func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		began := time.Now()
		request := new(R)
		c, err := g.authenticate(ctx)
		if _, change := any(request).(*wire.ChangeRequest); err == nil || change { // see errorReply
			if err := decode(request); err != nil {
				return nil, err
			}
		}
		var answer reply
		if err == nil {
			ctx, cancel := context.WithTimeout(ctx, timeLeft(ctx, bridge.CallTimeout))
			defer cancel()
			answer, err = handle(ctx, c, request)
		} else if _, push := any(request).(*wire.AssignmentRequest); push { // such a consumer may never receive
			g.ReportRefusal(nil, c.id, "", "", err)
		}
		if err != nil {
			answer = errorReply(request, err)
		}
		g.Metrics.Observe(name, int(answer.GetStatus().GetCode()), began)
		return answer, nil
	}
	return grpc.MethodDesc{MethodName: name, Handler: handler}
}

func errorReply(request any, err error) reply {
	if change, ok := request.(*wire.ChangeRequest); ok { // clients store the handle of the reply even after an error
		return &wire.ChangeReply{Status: statusOf(err), Handle: change.Handle}
	}
	return &wire.StatusReply{Status: statusOf(err)}
}

// timeLeft returns how long a call may take, at most limit. It keeps a margin before the client's deadline, so that
// the client gets a status with a reason instead of a timeout.
func timeLeft(ctx context.Context, limit time.Duration) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return limit
	}
	left := time.Until(deadline)
	return min(limit, left-min(left/10, 500*time.Millisecond))
}
