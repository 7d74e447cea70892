package gateway

import (
	"context"

	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// announcedQueues is the number of queues that clients see, whatever the topic has. A receive reads all of the topic's
// queues, so this only sets how many receives a push consumer runs at once.
const announcedQueues = 2

// route does not ask the broker, so clients can start and keep their routes while the broker is down.
func (g *Gateway) route(_ context.Context, c caller, r *wire.RouteRequest) (reply, error) {
	queues, err := queuesOf(r.Topic, r.Endpoints)
	if err != nil {
		return nil, err
	}
	g.producers.addTopic(c, r.Topic.Name)
	return &wire.RouteReply{Status: statusOK, Queues: queues}, nil
}

func (g *Gateway) assignment(_ context.Context, _ caller, r *wire.AssignmentRequest) (reply, error) {
	if _, err := groupName(r.Group); err != nil {
		return nil, err
	}
	queues, err := queuesOf(r.Topic, r.Endpoints)
	answer := &wire.AssignmentReply{Status: statusOK}
	for _, q := range queues {
		answer.Entries = append(answer.Entries, &wire.AssignmentReply_Entry{Queue: q})
	}
	return answer, err
}

// queuesOf points the client to the endpoints that it dialed, which also work through load balancers and NAT.
func queuesOf(topic *wire.Name, dialed *wire.Endpoints) ([]*wire.Queue, error) {
	if _, err := topicName(topic); err != nil {
		return nil, err
	}
	if len(dialed.GetAddresses()) == 0 {
		return nil, refuse(wire.Code_BAD_ENDPOINTS, "the request does not name the endpoints that the client dialed")
	}
	queues := make([]*wire.Queue, announcedQueues)
	for i := range queues {
		queues[i] = &wire.Queue{
			Topic: topic, Id: int32(i), Access: wire.Queue_READ_WRITE,
			Server: &wire.Queue_Server{Name: "leasemq", Endpoints: dialed},
			Kinds:  []wire.Kind{wire.Kind_NORMAL, wire.Kind_FIFO, wire.Kind_DELAYED, wire.Kind_TRANSACTIONAL},
		}
	}
	return queues, nil
}
