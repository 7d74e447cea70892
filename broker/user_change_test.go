package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/protocol"
)

func TestUserChangesApplyToWaitingPops(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		change func(root *conn)
		want   protocol.Status
	}{
		"user deleted":   {func(c *conn) { c.deleteUser("w") }, protocol.SessionFenced},
		"password reset": {func(c *conn) { c.setPassword("w", "new") }, protocol.LoginRequired},
		"topic revoked":  {func(c *conn) { c.setRights("w", "consume group:g") }, protocol.NotAllowed},
		"group revoked":  {func(c *conn) { c.setRights("w", "consume topic:jobs") }, protocol.NotAllowed},
		"rights widened": {func(c *conn) { c.setRights("w", "consume *") }, protocol.OK},
		"another user":   {func(c *conn) { c.addUser("x"); c.deleteUser("x") }, protocol.OK},
	} {
		t.Run(name, func(t *testing.T) {
			r, root := rigWithWorker(t)
			w := r.as("w")
			pop := w.startWaitingPop(w.register("g", "a").Session)
			x.change(root)
			root.sendBodies("jobs", "secret")
			if got := w.wait(pop).Status; got != x.want {
				t.Errorf("the pop got %s, want %s", got, x.want)
			}
		})
	}
}

func TestUserChangesApplyToWaitingPulls(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		change func(root *conn)
		want   protocol.Status
	}{
		"user deleted":   {func(c *conn) { c.deleteUser("w") }, protocol.SessionFenced},
		"password reset": {func(c *conn) { c.setPassword("w", "new") }, protocol.LoginRequired},
		"topic revoked":  {func(c *conn) { c.setRights("w", "consume group:g") }, protocol.NotAllowed},
		"group revoked":  {func(c *conn) { c.setRights("w", "consume topic:jobs") }, protocol.NotAllowed},
		"rights widened": {func(c *conn) { c.setRights("w", "consume *") }, protocol.OK},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.assigned(1, protocol.GroupRules{}).addUser("root")
			root := r.as("root")
			root.addUser("w", "consume topic:jobs", "consume group:g")
			w := r.as("w")
			session := w.register("g", "a").Session
			request := pullOf(session, w.join(session).Own[0])
			request.AwaitMs = 60_000
			pull := w.start(protocol.OpPull, 0, request)
			x.change(root)
			root.sendBodies("jobs", "secret")
			if got := w.wait(pull).Status; got != x.want {
				t.Errorf("the pull got %s, want %s", got, x.want)
			}
		})
	}
}

func TestFirstUserEndsAnonymousPops(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialled()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	pop := c.startWaitingPop(c.register("g", "a").Session)
	c.addUser("root")
	r.as("root").sendBodies("jobs", "secret")
	if got := c.wait(pop).Status; got != protocol.LoginRequired {
		t.Errorf("the pop got %s", got)
	}
}

func TestUserChangesApplyToRequestsOfTheSameBatch(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialled()
	var ids []uint64
	for _, name := range []string{"root", "second"} {
		body := (&protocol.PutUserRequest{
			Create: true, SetSecret: true, SetRights: true, Name: name, Secret: secretOf(t, name), Rights: rightsOf(t, "manage *"),
		}).Append(nil)
		r.next++
		ids = append(ids, r.next)
		if !r.loop.Frame(c, protocol.Header{Opcode: protocol.OpPutUser, RequestID: r.next}, body) {
			t.Fatal("the engine has no room")
		}
	}
	r.loop.Flush(c)
	if first, second := c.wait(ids[0]).Status, c.wait(ids[1]).Status; first != protocol.OK || second != protocol.LoginRequired {
		t.Errorf("got %s and %s; only the first user may be created without a log-in", first, second)
	}
}

func TestUserChangesApplyToRequestsQueuedForAWorker(t *testing.T) {
	r, root := rigWithWorker(t)
	root.sendBodies("jobs", "x")
	root.pop(popRequest(root.register("g", "a").Session, "jobs", 1))
	root.setRights("w", "manage *")
	w := r.as("w")
	r.e.node.FindWorkers.Stop()
	r.e.node.FindWorkers.Stopped = false
	reset := w.start(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"})
	root.setRights("w", "look *")
	r.e.node.FindWorkers.Start(1)
	if got := w.wait(reset).Status; got != protocol.NotAllowed {
		t.Errorf("the reset got %s", got)
	}
}

func TestDeletingAUserEndsItsSessions(t *testing.T) {
	r, root := rigWithWorker(t)
	root.sendBodies("jobs", "x")
	w := r.as("w")
	w.pop(popRequest(w.register("g", "a").Session, "jobs", 1))
	w.register("g", "b")
	kept := root.register("g", "c").Session
	root.deleteUser("w")
	if p := root.pop(popRequest(kept, "jobs", 1)); len(p.Rows) != 1 {
		t.Error("the deleted user's message was not released")
	}
	r.restart()
	var sessions protocol.ListSessionsAnswer
	r.as("root").ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", Max: 10}, &sessions)
	if len(sessions.Rows) != 1 || sessions.Rows[0].Session != kept {
		t.Errorf("live sessions: %+v", sessions.Rows)
	}
}

func TestPasswordResetClosesConnections(t *testing.T) {
	r, root := rigWithWorker(t)
	old := r.as("w")
	root.setPassword("w", "second")
	fresh := r.dialled()
	if got := fresh.login("w", "second"); got != protocol.OK {
		t.Fatalf("log-in with the new password: %s", got)
	}
	if got := old.setPassword("w", "third"); got != protocol.LoginRequired {
		t.Errorf("the old connection set a password: %s", got)
	}
	r.loop.Wake()
	if old.failed != protocol.LoginRequired || fresh.failed != 0 || root.failed != 0 {
		t.Errorf("closed with: old %s, fresh %s, root %s", old.failed, fresh.failed, root.failed)
	}
	fresh.register("g", "a")
}

func TestChangingOnesOwnPasswordKeepsConnections(t *testing.T) {
	r, _ := rigWithWorker(t)
	changer, other := r.as("w"), r.as("w")
	for _, password := range []string{"second", "third"} {
		if got := changer.setPassword("w", password); got != protocol.OK {
			t.Fatalf("setting %q: %s", password, got)
		}
	}
	other.register("g", "a")
	if got := other.setPassword("w", "fourth"); got != protocol.NotAllowed || other.failed != 0 {
		t.Errorf("a connection with the old password: %s, closed with %s", got, other.failed)
	}
}

func TestSecondLoginStepChecksTheUserAgain(t *testing.T) {
	for name, x := range map[string]struct {
		between func(r *rig, root *conn)
		want    protocol.Status
	}{
		"password reset": {func(_ *rig, c *conn) { c.setPassword("w", "new") }, protocol.LoginFailed},
		"user recreated": {func(_ *rig, c *conn) { c.deleteUser("w"); c.addUser("w", "manage *") }, protocol.LoginFailed},
		"after 11 s":     {func(r *rig, _ *conn) { r.advance(11 * time.Second) }, protocol.LoginFailed},
		"after 9 s":      {func(r *rig, _ *conn) { r.advance(9 * time.Second) }, protocol.OK},
		"rights changed": {func(_ *rig, c *conn) { c.setRights("w", "look *") }, protocol.OK},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, root := rigWithWorker(t)
			client, err := scram.SHA256.NewClient("w", "w", "")
			if err != nil {
				t.Fatal(err)
			}
			c, exchange := r.dialled(), client.NewConversation()
			first, _ := exchange.Step("")
			_, challenge := c.loginStep(first)
			proof, err := exchange.Step(string(challenge.Data))
			if err != nil {
				t.Fatal(err)
			}
			x.between(r, root)
			if got, _ := c.loginStep(proof); got != x.want {
				t.Errorf("got %s, want %s", got, x.want)
			}
		})
	}
}

func TestConsumerIDOfAnotherUserIsRefused(t *testing.T) {
	r, root := rigWithWorker(t)
	root.addUser("other", "consume group:g")
	w, other := r.as("w"), r.as("other")
	request := &protocol.RegisterRequest{Group: "g", ConsumerID: "a", Nonce: [protocol.NonceBytes]byte{1}}
	var session protocol.RegisterAnswer
	w.ok(protocol.OpRegister, 0, request, &session)
	for request.Nonce[0] = range byte(2) { // a takeover, and a repetition of the owner's request
		if got, why := other.refusal(protocol.OpRegister, request); got != protocol.NotAllowed || !strings.Contains(why.Message, "another user") {
			t.Errorf("nonce %d: %s, %q", request.Nonce[0], got, why.Message)
		}
	}
	w.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session.Session}, nil)
	if r.as("w").register("g", "a").Session == session.Session {
		t.Error("the owner could not take over its own consumer id")
	}
}

func TestReclaimNeedsTheRightToTheTopic(t *testing.T) {
	r, root := rigWithWorker(t)
	root.sendBodies("jobs", "x")
	w := r.as("w")
	p := w.pop(popRequest(w.register("g", "a").Session, "jobs", 1))
	root.setRights("w", "consume group:g")
	var a protocol.RegisterAnswer
	w.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{
		Group: "g", ConsumerID: "a", Nonce: [protocol.NonceBytes]byte{9, 9}, Receipts: receipts(&p),
	}, &a)
	if got := a.Reclaimed[0].Status; got != protocol.NotAllowed {
		t.Errorf("the reclaim got %s", got)
	}
}

func TestRequestsWithoutALoginStayOutOfTheActionLog(t *testing.T) {
	r, _ := rigWithWorker(t)
	request := &protocol.NameRequest{Name: "jobs"}
	r.dialled().call(protocol.OpDeleteTopic, 0, request)
	r.as("w").call(protocol.OpDeleteTopic, 0, request)
	if err := r.e.Close(); err != nil { // writes the action log
		t.Fatal(err)
	}
	r.open()
	var a protocol.ListActionsAnswer
	r.as("root").ok(protocol.OpListActions, 0, &protocol.ListActionsRequest{Max: 100}, &a)
	refused := map[protocol.Status]int{}
	for _, x := range a.Rows {
		refused[x.Status]++
	}
	if refused[protocol.LoginRequired] != 0 || refused[protocol.NotAllowed] != 1 {
		t.Errorf("entries by status: %v", refused)
	}
}

// TestOwnPassword: everybody may change his own, and nothing else of himself.
func TestOwnPassword(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.dialled().addUser("root")
	r.as("root").addUser("shop")
	r.as("root").addUser("till")
	shop := r.as("shop")
	shop.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetSecret: true, Name: "shop", Secret: secretOf(t, "new")}, nil)
	for _, request := range []*protocol.PutUserRequest{
		{SetSecret: true, Name: "till", Secret: secretOf(t, "new")},
		{SetRights: true, Name: "shop", Rights: []protocol.UserRight{manageAll}},
		{SetSecret: true, SetRights: true, Name: "shop", Secret: secretOf(t, "new"), Rights: []protocol.UserRight{manageAll}},
	} {
		if got, _ := shop.refusal(protocol.OpPutUser, request); got != protocol.NotAllowed {
			t.Errorf("%+v: %s", request, got)
		}
	}
	if got := r.dialled().login("shop", "new"); got != protocol.OK {
		t.Errorf("the new password: %s", got)
	}
	if got := r.dialled().login("shop", "shop"); got != protocol.LoginFailed {
		t.Errorf("the old password: %s", got)
	}
}
