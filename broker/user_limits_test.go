package broker

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// limited is a rig with the users root, who may do everything, and shop, and a connection of each.
func limited(t *testing.T, change func(*Options)) (r *rig, root, shop *conn) {
	r = newRig(t, change)
	r.dialled().addUser("root")
	root = r.as("root")
	root.addUser("shop", "manage topic:*", "manage group:*")
	return r, root, r.as("shop")
}

// TestRequestsOfUser: all connections, whatever their event loop, have one second's worth together, and then what time
// gives them; a change holds from the next request on.
func TestRequestsOfUser(t *testing.T) {
	r, root, shop := limited(t, nil)
	one := r.loop
	two := r.e.NewLoop(func() {})
	r.loop = two
	other := r.as("shop")
	r.loop = one
	const rate = 50
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: rate})
	for range rate / 2 {
		shop.ok(protocol.OpListTopics, 0, nil, nil)
	}
	r.loop = two
	if n, comeBack := other.passes(protocol.OpListTopics, nil); n != rate/2 || comeBack != minRetryAfter {
		t.Errorf("%d requests beside %d others, come back in %v", n, rate/2, comeBack)
	}
	r.loop = one
	for _, wait := range []time.Duration{0, 100 * time.Millisecond, 20 * time.Millisecond, 19 * time.Millisecond, time.Millisecond, time.Second, time.Hour} {
		r.clock.addMono(wait)
		want := int(min(wait, time.Second) * rate / time.Second)
		if wait == time.Millisecond {
			want = 1 // with those 19 before
		}
		if n, _ := shop.passes(protocol.OpListTopics, nil); n != want {
			t.Errorf("%d requests after %v, want %d", n, wait, want)
		}
	}
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 1})
	if _, comeBack := shop.passes(protocol.OpListTopics, nil); comeBack != time.Second {
		t.Errorf("one request a second: come back in %v", comeBack)
	}
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests})
	for range 2 * rate {
		shop.ok(protocol.OpListTopics, 0, nil, nil)
	}
}

// TestBytesOfUser: a request of more than a second's worth passes when nothing is used, and is paid off afterwards.
func TestBytesOfUser(t *testing.T) {
	r, root, shop := limited(t, nil)
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitBytes, Value: 1 << 10})
	long := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: payloads(t, strings.Repeat("x", 3<<10))}
	cost := time.Duration(protocol.HeaderBytes+len(long.Append(nil))) * time.Second >> 10
	shop.ok(protocol.OpSend, 0, long, nil)
	if got, why := shop.refusal(protocol.OpSend, long); got != protocol.Throttled || time.Duration(why.Detail)*time.Millisecond != cost.Truncate(time.Millisecond)+time.Millisecond {
		t.Errorf("the second one: %s, %s; the first one costs %v", got, why.Message, cost)
	}
	r.clock.addMono(cost - time.Second/2)
	if got, _ := shop.refusal(protocol.OpListTopics, nil); got != protocol.OK {
		t.Errorf("a short one in between: %s", got)
	}
	if got, _ := shop.refusal(protocol.OpSend, long); got != protocol.Throttled {
		t.Errorf("another long one: %s", got)
	}
	r.clock.addMono(time.Second)
	shop.ok(protocol.OpSend, protocol.FlagResume, long, nil)
}

func payloads(t *testing.T, bodies ...string) (list [][]byte) {
	t.Helper()
	for _, body := range bodies {
		m := codec.Message{Body: []byte(body)}
		b, err := m.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, b)
	}
	return list
}

// TestNeverThrottled: what keeps sessions and leases, and settles, passes when nothing else does. It counts, and can't
// hold up the others for longer than a second.
func TestNeverThrottled(t *testing.T) {
	r, root, shop := limited(t, nil)
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	shop.sendBodies("jobs", "x", "y")
	r.commit()
	session := shop.register("g", "a").Session
	p := shop.pop(popRequest(session, "jobs", 2))
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 10}, protocol.UserLimit{Number: protocol.LimitUnderWay, Value: 1})
	shop.passes(protocol.OpListTopics, nil)
	for range 100 {
		shop.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil)
	}
	shop.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, nil)
	r.as("shop")
	if res := shop.change(session, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1, InvisibleMs: 60_000})[0]; res.Status != protocol.OK {
		t.Errorf("a renewal: %s", res.Status)
	}
	if got, _ := shop.refusal(protocol.OpPop, popRequest(session, "jobs", 1)); got != protocol.Throttled {
		t.Errorf("a pop: %s", got)
	}
	if res := shop.ack(session, p.Rows[0].Receipt)[0]; res.Status != protocol.OK {
		t.Errorf("an ack: %s", res.Status)
	}
	shop.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
	r.clock.addMono(time.Second)
	if n, _ := shop.passes(protocol.OpListTopics, nil); n != 0 {
		t.Errorf("%d requests passed that those before had used up", n)
	}
	r.clock.addMono(time.Second)
	if n, _ := shop.passes(protocol.OpListTopics, nil); n != 10 {
		t.Errorf("%d requests passed two seconds later", n)
	}
}

// Who reads assigned queues is held to his limits like who pops, and commits whatever they say.
func TestLimitsOfUsersOfAssignedQueues(t *testing.T) {
	_, root, shop := limited(t, nil)
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	shop.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Assigned: true}}, nil)
	shop.sendTo(0, "a")
	session := shop.register("g", "a").Session
	queue := shop.join(session).Own[0]
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 10})
	shop.passes(protocol.OpListTopics, nil)
	if got, _ := shop.refusal(protocol.OpPull, pullOf(session, queue)); got != protocol.Throttled {
		t.Errorf("a pull: %s", got)
	}
	if got := shop.commitTo(session, protocol.QueueOffset{Claim: queue.Claim, Offset: 1}); got[0] != (protocol.CommitResult{Offset: 1}) {
		t.Errorf("a commit: %+v", got[0])
	}
	shop.ok(protocol.OpGiveUpQueues, 0, &protocol.GiveUpQueuesRequest{Session: session, Topic: "jobs", Queues: []protocol.ClaimedQueue{{Claim: queue.Claim}}}, nil)
}

// TestRequestsUnderWay: waiting pops are among them, until they are answered or their connection is closed.
func TestRequestsUnderWay(t *testing.T) {
	r, root, shop := limited(t, nil)
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := shop.register("g", "a").Session
	before := shop.parkPop(session, "jobs") // does not count: there was no limit
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitUnderWay, Value: 3})
	other := r.as("shop")
	pops := []uint64{shop.parkPop(session, "jobs"), other.parkPop(session, "jobs"), other.parkPop(session, "jobs")}
	if n, comeBack := shop.passes(protocol.OpListTopics, nil); n != 0 || comeBack != minRetryAfter {
		t.Errorf("%d more, come back in %v", n, comeBack)
	}
	root.sendBodies("jobs", "x", "y")
	r.commit()
	shop.popped(shop.wait(before))
	shop.popped(shop.wait(pops[0]))
	shop.ok(protocol.OpListTopics, 0, nil, nil)
	shop.parkPop(session, "jobs")
	if n, _ := shop.passes(protocol.OpListTopics, nil); n != 0 {
		t.Errorf("%d beside three pops", n)
	}
	r.loop.Close(other)
	shop.ok(protocol.OpListTopics, 0, nil, nil)
	r.loop.Close(shop)
	if n := r.inspect(shop).InFlight; n != 0 {
		t.Errorf("%d requests are under way of connections that are closed", n)
	}
}

// TestConnectionsOfUser: the one that is too many can't log in, and the others go on.
func TestConnectionsOfUser(t *testing.T) {
	r, root, shop := limited(t, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitConnections, Value: 2})
	second, third := r.as("shop"), r.dialled()
	if got := third.login("shop", "shop"); got != protocol.LimitExceeded {
		t.Errorf("the third one: %s", got)
	}
	if got, _ := third.refusal(protocol.OpListTopics, nil); got != protocol.LoginRequired {
		t.Errorf("its next request: %s", got)
	}
	for _, c := range []*conn{shop, second} {
		if got := c.login("shop", "shop"); got != protocol.OK {
			t.Errorf("another log-in of a connection that has one: %s", got)
		}
		c.ok(protocol.OpListTopics, 0, nil, nil)
	}
	r.loop.Close(second)
	if got := third.login("shop", "shop"); got != protocol.OK {
		t.Errorf("when another one has gone: %s", got)
	}
	if got := third.login("root", "root"); got != protocol.OK {
		t.Errorf("as somebody else: %s", got)
	}
	r.as("shop")
}

// TestTopicsOfUser: those that exist stay, and those that he may not manage don't count.
func TestTopicsOfUser(t *testing.T) {
	r, root, _ := limited(t, nil)
	root.addUser("till", "manage topic:till.*", "send *")
	till := r.as("till")
	root.limitUser("till", protocol.UserLimit{Number: protocol.LimitTopics, Value: 2})
	for _, name := range []string{"a", "b", "c", "till.1"} {
		root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: name, Queues: 1}, nil)
	}
	if a := till.call(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{Topic: "till.2", Queue: protocol.AnyQueue, Messages: payloads(t, "x")}); a.Status != protocol.OK {
		t.Errorf("the second one: %s", a.Status)
	}
	if got, why := till.refusal(protocol.OpCreateTopic, &protocol.CreateTopicRequest{Name: "till.3", Queues: 1}); got != protocol.LimitExceeded || why.Detail != 2 {
		t.Errorf("the third one: %s, %s", got, why.Message)
	}
	if a := till.call(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{Topic: "till.3", Queue: protocol.AnyQueue, Messages: payloads(t, "x")}); a.Status != protocol.LimitExceeded {
		t.Errorf("the third one by a send: %s", a.Status)
	}
	till.sendBodies("till.1", "x")
	root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "till.3", Queues: 1}, nil)
}

// TestSendsKeepTheirOrder: after a SEND was throttled none passes that was sent before the client knew, and a client
// that does not know the feature needs no flag.
func TestSendsKeepTheirOrder(t *testing.T) {
	r, root, shop := limited(t, nil)
	shop.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureResume)
	old.login("shop", "shop")
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 10})
	request := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: payloads(t, "x")}
	shop.passes(protocol.OpSend, request)
	old.passes(protocol.OpSend, request)
	r.clock.addMono(time.Second)
	if got, _ := shop.refusal(protocol.OpSend, request); got != protocol.Throttled {
		t.Errorf("a SEND that was under way: %s", got)
	}
	shop.ok(protocol.OpListTopics, 0, nil, nil)
	old.ok(protocol.OpSend, 0, request, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests})
	if got, _ := shop.refusal(protocol.OpSend, request); got != protocol.Throttled {
		t.Errorf("a SEND that was under way when the limit was taken away: %s", got)
	}
	shop.ok(protocol.OpSend, protocol.FlagResume, request, nil)
	shop.ok(protocol.OpSend, 0, request, nil)
}

// TestLimitsStay: over a restart from the log and from a snapshot, and when other things of the user change.
func TestLimitsStay(t *testing.T) {
	r, root, _ := limited(t, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 5}, protocol.UserLimit{Number: protocol.LimitTopics, Value: 7})
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitBytes, Value: 4096}, protocol.UserLimit{Number: protocol.LimitTopics})
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "shop", Rights: rightsOf(t, "look *")}, nil)
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetSecret: true, Name: "shop", Secret: secretOf(t, "shop")}, nil)
	for _, again := range []func(){r.restart, func() {
		if err := r.e.Close(); err != nil { // with a snapshot
			t.Fatal(err)
		}
		r.open()
	}} {
		var users protocol.ListUsersAnswer
		r.as("root").ok(protocol.OpListUsers, 0, nil, &users)
		want := []protocol.UserLimitRow{
			{Limit: protocol.UserLimit{Number: protocol.LimitRequests, Value: 5}, Name: "shop"},
			{Limit: protocol.UserLimit{Number: protocol.LimitBytes, Value: 4096}, Name: "shop"},
		}
		if !slices.Equal(users.Limits, want) {
			t.Errorf("%+v, want %+v", users.Limits, want)
		}
		if n, _ := r.as("shop").passes(protocol.OpListTopics, nil); n != 4 {
			t.Errorf("%d requests behind the log-in, want 4", n)
		}
		again()
	}
}

// TestThrottledIsTold: each refusal is counted, and the log has one line until the user has kept within his limits.
func TestThrottledIsTold(t *testing.T) {
	var log logtest.Buffer
	r, root, shop := limited(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 1})
	refused := 0
	for range 3 {
		for range 130 { // of half a second
			r.clock.addMono(time.Second / 2)
			if got, _ := shop.refusal(protocol.OpListTopics, nil); got == protocol.Throttled {
				refused++
			}
		}
		r.clock.addMono(2 * throttleLogEvery)
	}
	if n := strings.Count(log.String(), "has exceeded a limit"); n != 3 || !strings.Contains(log.String(), "user=shop limit=\"requests=1\"") {
		t.Errorf("%d lines, want 3:\n%s", n, log.String())
	}
	for _, x := range r.e.Stats() {
		if x.Name == "user_limit_refusals_requests" && (x.Value != uint64(refused) || refused < 150) {
			t.Errorf("%s %d, want %d", x.Name, x.Value, refused)
		}
	}
	if s := fmt.Sprint(r.e.Stats()); !strings.Contains(s, "user_limit_refusals_under_way") {
		t.Errorf("a figure is missing: %s", s)
	}
}

func TestTopicsOfDeadLettersAndTheLimitOfAUser(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.keyed(protocol.GroupRules{})
	c.addUser("root")
	root := r.as("root")
	root.addUser("w", "manage topic:*", "consume group:g")
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{Name: "w", Limits: []protocol.UserLimit{{Number: protocol.LimitTopics, Value: 1}}}, nil)
	w := r.as("w")
	s := w.register("g", "w").Session
	if a := w.call(protocol.OpPop, protocol.FlagCreate, popRequest(s, "%DLQ%nobody", 1)); a.Status != protocol.TopicNotFound {
		t.Errorf("of a group that there is not: %s", a.Status)
	}
	if a := w.call(protocol.OpPop, protocol.FlagCreate, popRequest(s, "%DLQ%g", 1)); a.Status == protocol.TopicNotFound {
		t.Errorf("of one that there is: %s", a.Status)
	}
}
