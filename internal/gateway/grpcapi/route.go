package grpcapi

import (
	"cmp"
	"context"

	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// announcedQueues is the number of queues that clients see, whatever the topic has. A receive reads all of the topic's
// queues, so this only sets how many receives a push consumer runs at once.
const announcedQueues = 2

// route does not ask the broker, so clients can start and keep their routes while the broker is down.
func (g *Gateway) route(_ context.Context, c caller, r *wire.RouteRequest) (reply, error) {
	queues, err := queuesOf(r.Topic, r.Endpoints, c.language)
	if err != nil {
		return nil, err
	}
	g.producers.addTopic(c, r.Topic.Name)
	return &wire.RouteReply{Status: statusOK, Queues: queues}, nil
}

func (g *Gateway) assignment(_ context.Context, c caller, r *wire.AssignmentRequest) (reply, error) {
	queues, err := queuesOf(r.Topic, r.Endpoints, c.language)
	group, groupErr := groupName(r.Group)
	if err := cmp.Or(groupErr, err); err != nil {
		g.ReportRefusal(c.Upstream, c.id, r.Group.GetName(), r.Topic.GetName(), err)
		return nil, err
	}
	if x := g.consumers.find(consumerKey{c.Upstream, group, c.id}); x != nil {
		x.pushed.noteCall(c.via)
	}
	answer := &wire.AssignmentReply{Status: statusOK}
	for _, q := range queues {
		answer.Entries = append(answer.Entries, &wire.AssignmentReply_Entry{Queue: q})
	}
	return answer, nil
}

// queuesOf points the client to the endpoints that it dialed, which also work through load balancers and NAT.
func queuesOf(topic *wire.Name, dialed *wire.Endpoints, language string) ([]*wire.Queue, error) {
	if _, err := topicName(topic); err != nil {
		return nil, err
	}
	if len(dialed.GetAddresses()) == 0 {
		return nil, refuse(wire.Code_BAD_ENDPOINTS, "the request does not name the endpoints that the client dialed")
	}
	kinds := []wire.Kind{wire.Kind_NORMAL, wire.Kind_FIFO, wire.Kind_DELAYED, wire.Kind_TRANSACTIONAL}
	// Only the Python client checks this list although the settings tell it not to. Older Java clients fail on a kind
	// that they do not know.
	if language == languagePython {
		kinds = append(kinds, wire.Kind_PRIORITY)
	}
	queues := make([]*wire.Queue, announcedQueues)
	for i := range queues {
		queues[i] = &wire.Queue{
			Topic: topic, Id: int32(i), Access: wire.Queue_READ_WRITE,
			Server: &wire.Queue_Server{Name: "leasemq", Endpoints: dialed},
			Kinds:  kinds,
		}
	}
	return queues, nil
}
