//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/leasemq/leasemq/internal/gateway/wire"
)

const service = "/apache.rocketmq.v2.MessagingService/"

// gateway is a client of RocketMQ's gRPC protocol.
type gateway struct {
	conn *grpc.ClientConn
	ctx  context.Context
}

// startGateway starts a gateway, whose CPU time then counts as the broker's.
func (t *trial) startGateway() gateway {
	addr := freeAddr()
	server := t.command(besideSelf("leasemq-gateway"), "--listen", addr, "--addr", t.addr)
	start(server)
	t.gatewayPID = server.Process.Pid
	await(func() bool {
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	})
	conn := get(grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()))
	return gateway{conn, metadata.AppendToOutgoingContext(ctx, "x-mq-client-id", "features")}
}

func (g gateway) call(method string, request any) {
	var reply wire.StatusReply
	must(g.conn.Invoke(g.ctx, service+method, request, &reply))
	if reply.Status.Code != wire.Code_OK {
		must(fmt.Errorf("%s: %v", method, reply.Status))
	}
}

func sendThroughGateway(t *trial) {
	g := t.startGateway()
	t.measureCalls(func(job int) {
		m := t.newMessage(job)
		header := &wire.Header{Id: strconv.Itoa(job), Tag: &m.Tag, Kind: wire.Kind_NORMAL, Encoding: wire.Header_PLAIN}
		if m.OrderKey != "" {
			header.Kind, header.MessageGroup = wire.Kind_FIFO, &m.OrderKey
		}
		if m.Delay > 0 {
			header.Kind, header.DeliverAt = wire.Kind_DELAYED, timestamppb.New(time.Now().Add(m.Delay))
		}
		g.call("SendMessage", &wire.SendRequest{Messages: []*wire.Message{{Topic: &wire.Name{Name: topic}, Header: header, Body: m.Body}}})
	})
	t.checkStored()
}

func workThroughGateway(t *trial) {
	g := t.startGateway()
	t.fill()
	t.measure(func() {
		for range defaultHandlers {
			go func() {
				for {
					g.receiveAndAck(t.ledger)
				}
			}()
		}
		<-t.allDone
		t.awaitEnd()
	})
}

// receiveAndAck handles one batch, of the largest size that RocketMQ's simple consumers use.
func (g gateway) receiveAndAck(l *ledger) {
	stream := get(g.conn.NewStream(g.ctx, &grpc.StreamDesc{ServerStreams: true}, service+"ReceiveMessage"))
	acks := &wire.AckRequest{Group: &wire.Name{Name: group}}
	must(stream.SendMsg(&wire.ReceiveRequest{
		Group: acks.Group, Queue: &wire.Queue{Topic: &wire.Name{Name: topic}}, Max: 32, Lease: durationpb.New(time.Minute),
	}))
	for {
		var reply wire.ReceiveReply
		err := stream.RecvMsg(&reply)
		if err == io.EOF {
			break
		}
		must(err)
		if status := reply.GetStatus(); status != nil && status.Code != wire.Code_OK && status.Code != wire.Code_NO_MESSAGE {
			must(fmt.Errorf("ReceiveMessage: %v", status))
		}
		if m := reply.GetMessage(); m != nil {
			l.record(numberOf(m.Body))
			acks.Entries = append(acks.Entries, &wire.AckRequest_Entry{Id: m.Header.Id, Handle: m.Header.GetHandle()})
		}
	}
	if len(acks.Entries) > 0 {
		g.call("AckMessage", acks)
	}
}
