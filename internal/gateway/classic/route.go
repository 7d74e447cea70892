package classic

import (
	"cmp"
	"net"
	"net/netip"
	"strings"
	"time"
)

const (
	// writeQueues must never change: senders hash their keys by it, and the queue becomes the order key. In a
	// topic with total order, all of these queues stand for one key.
	writeQueues = 64
	brokerName  = "leasemq"

	retryPrefix = "%RETRY%"
	traceTopic  = "RMQ_SYS_TRACE_TOPIC"
	// templateTopic lends its route to a topic whose own route a producer has failed to get, but with fewer queues.
	// That would change the queues of keys, so it is read-only.
	templateTopic = "TBW102"

	resolveInterval = 30 * time.Second

	mayWrite, mayRead = 2, 4
)

type object = map[string]any

// route names the gateway as the only broker of every topic. It does not ask the broker, so clients can start while the
// broker is down, and they learn of a bad name from the send or the pull, with its reason.
func (r *request) route() error {
	read, write, permissions := readQueues, writeQueues, mayRead|mayWrite
	switch topic := r.Fields.Get("topic"); {
	case topic == templateTopic:
		permissions = mayRead
	case strings.HasPrefix(topic, retryPrefix): // always empty, but clients log errors about a topic without queues
		read, write = 1, 1
	}
	addr := cmp.Or(r.conn.g.Options.Advertise, r.conn.socket.LocalAddr().String())
	return r.succeed(nil, object{
		"brokerDatas": []object{{"cluster": brokerName, "brokerName": brokerName, "brokerAddrs": object{"0": addr}}},
		"queueDatas": []object{
			{"brokerName": brokerName, "perm": permissions, "readQueueNums": read, "writeQueueNums": write},
		},
		"filterServerTable": object{},
	})
}

// storeHost returns the address of the route as an IP address, which is all that a message can carry.
func (c *conn) storeHost() netip.AddrPort {
	if c.g.Options.Advertise != "" {
		host, _ := c.g.advertised.Load().(netip.AddrPort)
		return host
	}
	local, _ := c.socket.LocalAddr().(*net.TCPAddr)
	return local.AddrPort()
}

func (g *Gateway) resolveAdvertised() {
	addr, err := net.ResolveTCPAddr("tcp", g.Options.Advertise)
	if err != nil {
		g.Log.Warn("cannot resolve --advertise, so classic Go consumers may be unable to give up on a job", "error", err)
		return
	}
	g.advertised.Store(addr.AddrPort())
}
