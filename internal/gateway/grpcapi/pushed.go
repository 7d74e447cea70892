package grpcapi

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// A push consumer never renews a lease, so the gateway does it, and gives it the longest lease that the group allows.
// That lease also protects the consumer's messages if the gateway dies. But a reply that was written may not arrive,
// and the client does not confirm it. The gateway concludes from the client's later calls what has happened:
//
//   - The reply is lost if the client repeats the receive with the same attempt id. Its messages are released.
//   - It has arrived if the client settles one of its messages, begins another receive on the same queue, or goes on
//     calling without a receive, as it does while its cache is full.
//   - It is in doubt if its connection closes before either. The client may now use another gateway, so the leases are
//     shortened. They are extended again if the reply turns out to have arrived.

const (
	// shortLease is the lease of a push consumer until the reply has been written, and while the reply is in doubt.
	shortLease = 30 * time.Second
	// extendDelay lets gRPC write the end of a reply before the leases of its messages are extended.
	extendDelay = 20 * time.Millisecond
	// renewInterval is the longest time between two renewals. It also bounds how long the gateway remembers a lease that
	// the client has ended through another gateway.
	renewInterval = 5 * time.Minute
	// crossingTime is for how long after a reply a call may arrive that the client sent before it.
	crossingTime = time.Second
	// repeatTime is how long after a lost reply a client has repeated its receive, if it has the default request timeout.
	// An earlier call on the same connection proves nothing, because a connection can fail in one direction only.
	repeatTime = pushWait + 4*time.Second
	// suspiciousLosses is the number of lost replies in a row after which a message may be the cause, because the client
	// cannot decode it. Further replies have one message each, and their loss counts as its failed attempt.
	suspiciousLosses = 3
	// silentConnLimit is the time after which pings have closed a connection that does not reach the client.
	silentConnLimit = pingAfter + pingTimeout + 5*time.Second
)

// pushedReply is a receive of a push consumer, and later its reply, for as long as that has open leases.
type pushedReply struct {
	consumer *consumer
	via      *clientConn
	topic    string
	queue    int32
	attempt  string        // empty if the client names none
	repeats  bool          // see repeatsFailedReceives
	maxTotal time.Duration // the group's limit on a lease with all its renewals; 0 if it has none
	losses   int           // the earlier replies with this attempt id; noteReceive sets it

	// Each of these contexts ends when its event occurs. A reply that seemed to have arrived can still be lost.
	arrived, lost, settled             context.Context
	markArrived, markLost, markSettled context.CancelFunc

	// noteWritten sets these fields.
	writtenAt time.Time
	leases    *replyLeases
	receipts  []string
}

func newPushedReply(x *consumer, c caller, r *wire.ReceiveRequest, clientVersion string) *pushedReply {
	p := &pushedReply{
		consumer: x, via: c.via, topic: r.Queue.Topic.Name, queue: r.Queue.Id, attempt: r.Attempt,
		repeats: r.Attempt != "" && repeatsFailedReceives(c.language, clientVersion),
	}
	p.arrived, p.markArrived = context.WithCancel(context.Background())
	p.lost, p.markLost = context.WithCancel(context.Background())
	p.settled, p.markSettled = context.WithCancel(context.Background())
	return p
}

// repeatsFailedReceives reports whether a client keeps the attempt id of a receive after every kind of failure. Older
// Java clients keep it only after a timeout, and the Go client never does.
func repeatsFailedReceives(language, version string) bool {
	if language == languageJava {
		v := make([]int, 3)
		fmt.Sscanf(version, "%d.%d.%d", &v[0], &v[1], &v[2])
		return slices.Compare(v, []int{5, 2, 2}) >= 0
	}
	return language == languagePython || language == languageNode
}

// keepLeases looks after the leases of a written reply until they end, or until the gateway shuts down. It releases the
// consumer's entry, which the receive has acquired.
func (p *pushedReply) keepLeases() {
	g := p.consumer.g
	defer p.consumer.pushed.forget(p)
	time.Sleep(extendDelay)
	next, last := p.extend()
	g.consumers.release(p.consumer)
	renewal := time.NewTimer(next)
	defer renewal.Stop()
	for closed := p.via.closed; p.leases.count() > 0; {
		select {
		case <-p.settled.Done():
			return
		case <-g.answering.Done():
			return
		case <-p.lost.Done():
			g.Metrics.LostReplies.Inc()
			g.Log.Warn("released the messages of a reply that did not reach its consumer",
				"group", p.consumer.group, "consumer", p.consumer.id, "released", p.leases.count())
			p.leases.release()
			return
		case <-closed:
			closed = nil
			if p.arrived.Err() != nil || time.Since(p.writtenAt) > silentConnLimit || g.answering.Err() != nil {
				continue
			}
			if !p.resolveDoubt() {
				return
			}
			if p.lost.Err() == nil {
				next, last = p.extend()
				renewal.Reset(next)
			}
		case <-renewal.C:
			known, present := g.consumers.presence(p.consumer)
			switch {
			case present && !last: // renewals for an absent client would keep its session alive
				next, last = p.extend()
			case (last || !known) && time.Since(p.writtenAt) > silentConnLimit:
				return
			default:
				next = retryDelay
			}
			renewal.Reset(next)
		}
	}
}

// extend gives the leases the longest length that the group allows. It returns when to do that again, and whether this
// was the last time. The leases of a client that may not report a lost reply are extended only once, so that they end.
func (p *pushedReply) extend() (next time.Duration, last bool) {
	length := bridge.Milliseconds(p.consumer.upstream.LastRules(p.consumer.group).MaxInvisibleMs)
	next, last = min(length/3, renewInterval), !p.repeats
	// This is a little less than the rest, so that the broker does not refuse it.
	if rest := p.maxTotal - p.maxTotal/100 - time.Since(p.leases.poppedAt); p.maxTotal > 0 && rest < length {
		length, last = max(rest, p.leases.firstLength), true
	}
	p.leases.setLength(length)
	return next, last
}

// resolveDoubt shortens the leases, and waits for as long as they last to learn what has become of the reply. It
// returns false if it has learned nothing.
func (p *pushedReply) resolveDoubt() bool {
	length := min(max(shortLease-time.Since(p.writtenAt), shortLease/2), p.leases.firstLength)
	p.leases.setLength(length)
	select {
	case <-p.arrived.Done():
	case <-p.lost.Done():
	case <-time.After(length):
		return false
	case <-p.consumer.g.answering.Done():
		return false
	}
	return true
}

// pushedReplies tells the replies of one push consumer what the consumer's calls say about them. The zero value is
// empty. Its lock comes after that of the consumerTable, and before that of replyLeases.
type pushedReplies struct {
	mu          sync.Mutex
	byAttempt   map[string]*pushedReply // including the receives that are running
	byReceipt   map[string]*pushedReply
	unconfirmed map[*pushedReply]bool
}

// noteReceive adds a receive that has begun.
func (t *pushedReplies) noteReceive(next *pushedReply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byAttempt == nil {
		t.byAttempt, t.byReceipt = map[string]*pushedReply{}, map[string]*pushedReply{}
		t.unconfirmed = map[*pushedReply]bool{}
	}
	if next.attempt != "" {
		if p := t.byAttempt[next.attempt]; p != nil {
			if next.losses = p.losses; p.leases != nil {
				next.losses++
			}
			p.markLost()
			delete(t.unconfirmed, p)
		}
		t.byAttempt[next.attempt] = next
	}
	t.confirm(next.via, func(p *pushedReply) bool { return p.topic == next.topic && p.queue == next.queue })
}

// noteCall is for any call of the consumer.
func (t *pushedReplies) noteCall(via *clientConn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.confirm(via, func(p *pushedReply) bool {
		age := time.Since(p.writtenAt)
		return age >= repeatTime || p.via != via && age >= crossingTime
	})
}

// confirm marks the replies that match as arrived. A call on another connection says nothing about a reply, unless the
// client would have repeated the receive.
func (t *pushedReplies) confirm(via *clientConn, matches func(*pushedReply) bool) {
	for p := range t.unconfirmed {
		if (p.via == via || p.repeats) && matches(p) {
			p.markArrived()
			delete(t.unconfirmed, p)
		}
	}
}

// noteWritten turns a receive into a reply with leases.
func (t *pushedReplies) noteWritten(p *pushedReply, leases *replyLeases) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p.writtenAt, p.leases, t.unconfirmed[p] = time.Now(), leases, true
	for receipt := range leases.ordinals {
		p.receipts, t.byReceipt[receipt] = append(p.receipts, receipt), p
	}
}

// noteSettled is for a lease that the consumer has ended.
func (t *pushedReplies) noteSettled(receipt []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.byReceipt[string(receipt)]; p != nil {
		p.markArrived()
		delete(t.unconfirmed, p)
		if p.leases.remove(receipt) == 0 {
			p.markSettled()
		}
	}
}

// forget removes a receive or a reply. It does nothing if p is nil.
func (t *pushedReplies) forget(p *pushedReply) {
	if p == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byAttempt[p.attempt] == p {
		delete(t.byAttempt, p.attempt)
	}
	delete(t.unconfirmed, p)
	for _, receipt := range p.receipts {
		delete(t.byReceipt, receipt)
	}
}
