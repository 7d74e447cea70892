package broker

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/protocol"
)

const testSalt = "a salt of a test"

// secretOf is what the broker gets of a password.
func secretOf(t testing.TB, password string) protocol.UserSecret {
	t.Helper()
	c, err := scram.SHA256.NewClient("any", password, "")
	if err != nil {
		t.Fatal(err)
	}
	s, err := c.GetStoredCredentialsWithError(scram.KeyFactors{Salt: testSalt, Iters: protocol.MinIterations})
	if err != nil {
		t.Fatal(err)
	}
	return protocol.UserSecret{Iterations: protocol.MinIterations, Salt: []byte(testSalt), StoredKey: s.StoredKey, ServerKey: s.ServerKey}
}

// addUser makes a user whose password is its name. Rights are texts like "send topic:orders*".
func (c *conn) addUser(name string, rights ...string) {
	c.r.t.Helper()
	c.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{
		Create: true, SetSecret: true, SetRights: true, Name: name, Secret: secretOf(c.r.t, name), Rights: rightsOf(c.r.t, rights...),
	}, nil)
}

func rightsOf(t testing.TB, texts ...string) (list []protocol.UserRight) {
	t.Helper()
	for _, text := range texts {
		x, err := protocol.ParseRight(text)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, x)
	}
	return list
}

// loginStep is a step of a log-in.
func (c *conn) loginStep(data string) (protocol.Status, protocol.LoginAnswer) {
	c.r.t.Helper()
	a := c.call(protocol.OpLogin, 0, &protocol.LoginRequest{Mechanism: protocol.MechanismScram, Data: []byte(data)})
	var step protocol.LoginAnswer
	if a.Status == protocol.OK {
		if err := step.Decode(a.body); err != nil {
			c.r.t.Fatal(err)
		}
	}
	return a.Status, step
}

// login logs in, and checks that the broker knows the password, too.
func (c *conn) login(user, password string) protocol.Status {
	c.r.t.Helper()
	client, err := scram.SHA256.NewClient(user, password, "")
	if err != nil {
		c.r.t.Fatal(err)
	}
	talk := client.NewConversation()
	text := ""
	for {
		if text, err = talk.Step(text); err != nil {
			c.r.t.Fatal(err)
		}
		status, a := c.loginStep(text)
		if status != protocol.OK {
			return status
		}
		if text = string(a.Data); a.Done {
			if _, err := talk.Step(text); err != nil || !talk.Valid() {
				c.r.t.Fatalf("the broker does not know the password: %v", err)
			}
			return status
		}
	}
}

// as is a new connection of a user whose password is its name.
func (r *rig) as(user string) *conn {
	r.t.Helper()
	c := r.dial()
	c.hello(protocol.Features)
	if got := c.login(user, user); got != protocol.OK {
		r.t.Fatalf("log-in of %s: %s", user, got)
	}
	return c
}

// TestFirstUser: it is made from this machine, may do everything, and from then on everybody has to log in, also
// after a restart, from a snapshot and from the log.
func TestFirstUser(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	if status, a := c.loginStep("n,,n=root,r=x"); status != protocol.OK || !a.Done || len(a.Data) > 0 {
		t.Errorf("without users: %s, %+v", status, a)
	}
	before := c.register("billing", "from before").Session
	put := &protocol.PutUserRequest{Create: true, SetSecret: true, Name: "root", Secret: secretOf(t, "root")}
	far := r.dial()
	far.addr = "192.0.2.7:4711"
	far.hello(protocol.Features)
	if got, why := far.refusal(protocol.OpPutUser, put); got != protocol.NotAllowed || !strings.Contains(why.Message, "own machine") {
		t.Errorf("from elsewhere: %s, %s", got, why.Message)
	}
	c.ok(protocol.OpPutUser, 0, put, nil)
	for range 3 {
		stranger := r.dial()
		if a := stranger.call(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features &^ protocol.FeatureLogin}); a.Status != protocol.LoginRequired {
			t.Errorf("a client that cannot log in: %s", a.Status)
		}
		stranger.hello(protocol.Features)
		if got, _ := stranger.refusal(protocol.OpListTopics, nil); got != protocol.LoginRequired {
			t.Errorf("a stranger: %s", got)
		}
		if got, _ := stranger.refusal(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: before}); got != protocol.LoginRequired {
			t.Errorf("the heartbeat of a stranger: %s", got)
		}
		root := r.as("root")
		var users protocol.ListUsersAnswer
		root.ok(protocol.OpListUsers, 0, nil, &users)
		if len(users.Rows) != 1 || users.Rows[0] != (protocol.UserRow{Right: manageAll, Name: "root"}) {
			t.Errorf("%+v", users)
		}
		root.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: before}, nil)
		r.restart()
	}
	root := r.as("root")
	root.addUser("till")
	for _, request := range []struct {
		code protocol.Opcode
		body protocol.Body
	}{
		{protocol.OpDeleteUser, &protocol.NameRequest{Name: "root"}},
		{protocol.OpPutUser, &protocol.PutUserRequest{SetRights: true, Name: "root"}},
	} {
		if got, why := root.refusal(request.code, request.body); got != protocol.Invalid || !strings.Contains(why.Message, "the last administrator") {
			t.Errorf("%s of the only one who administers: %s", request.code, got)
		}
	}
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "till"}, nil)
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "root"}, nil)
	r.restart()
	r.dial().ok(protocol.OpListTopics, 0, nil, &protocol.ListTopicsAnswer{})
}

// TestLocalWithoutUsers: other machines get nothing until there is a user, and then by a log-in.
func TestLocalWithoutUsers(t *testing.T) {
	r := newRig(t, func(o *Options) { o.LocalWithoutUsers = true })
	far := func() *conn {
		c := &conn{r: r, answers: map[uint64]answer{}, addr: "192.0.2.7:4711"}
		r.loop.Open(c)
		return c
	}
	c := far()
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpHello: &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features},
		protocol.OpStats: nil, protocol.OpPutUser: &protocol.PutUserRequest{Create: true, SetSecret: true, Name: "root", Secret: secretOf(t, "root")},
	} {
		if got := c.call(code, 0, body).Status; got != protocol.LoginRequired {
			t.Errorf("%s from elsewhere: %s", code, got)
		}
	}
	r.dialled().addUser("root")
	c = far()
	c.hello(protocol.Features)
	if got := c.login("root", "root"); got != protocol.OK {
		t.Errorf("a log-in from elsewhere: %s", got)
	}
	c.ok(protocol.OpListTopics, 0, nil, &protocol.ListTopicsAnswer{})
}

// TestSessionOfAUserThatHasEnded: a broker starts on a snapshot in which the only sessions of users have ended.
func TestSessionOfAUserThatHasEnded(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	c := r.dialled()
	c.login("root", "root")
	session := c.register("g", "worker").Session
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
	r.commit()
	if _, err := r.e.Snapshot(); err != nil {
		t.Fatal(err)
	}
	r.restart()
	c = r.dialled()
	c.login("root", "root")
	c.register("g", "worker")
}

// TestPageForOtherMachines: a connection within the process that is for another machine gets nothing without a user, also
// when the last one goes while it is open.
func TestPageForOtherMachines(t *testing.T) {
	r := newRig(t, nil)
	visitor := func(addr string) *conn {
		c := &conn{r: r, answers: map[uint64]answer{}, addr: addr, own: true}
		r.loop.Open(c)
		return c
	}
	visitor("127.0.0.1:4711").ok(protocol.OpListTopics, 0, nil, &protocol.ListTopicsAnswer{})
	if got := visitor("192.0.2.7:4711").call(protocol.OpListTopics, 0, nil).Status; got != protocol.LoginRequired {
		t.Errorf("without users: %s", got)
	}
	root := r.dialled()
	root.addUser("root")
	c := visitor("192.0.2.7:4712")
	c.hello(protocol.Features)
	if got := c.login("root", "root"); got != protocol.OK {
		t.Fatalf("a log-in: %s", got)
	}
	c.ok(protocol.OpListTopics, 0, nil, &protocol.ListTopicsAnswer{})
	c.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "root"}, nil)
	put := &protocol.PutUserRequest{Create: true, SetSecret: true, Name: "first", Secret: secretOf(t, "first")}
	for code, body := range map[protocol.Opcode]protocol.Body{protocol.OpListTopics: nil, protocol.OpPutUser: put} {
		if got := c.call(code, 0, body).Status; got != protocol.LoginRequired {
			t.Errorf("%s after the last user: %s", code, got)
		}
	}
}

// TestLoginByCertificate: the name in a certificate that TLS has verified is enough, and no other one.
func TestLoginByCertificate(t *testing.T) {
	t.Parallel() // each failed login waits for a second
	r := newRig(t, nil)
	r.dialled().addUser("root")
	shown := []*x509.Certificate{{Subject: pkix.Name{CommonName: "root"}}}
	for name, x := range map[string]struct {
		tls  *tls.ConnectionState
		want protocol.Status
	}{
		"verified":       {&tls.ConnectionState{PeerCertificates: shown, VerifiedChains: [][]*x509.Certificate{shown}}, protocol.OK},
		"not verified":   {&tls.ConnectionState{PeerCertificates: shown}, protocol.LoginFailed},
		"no certificate": {&tls.ConnectionState{}, protocol.LoginFailed},
		"without TLS":    {nil, protocol.LoginFailed},
	} {
		c := r.dialled()
		c.tls = x.tls
		if got := c.call(protocol.OpLogin, 0, &protocol.LoginRequest{Mechanism: protocol.MechanismExternal}).Status; got != x.want {
			t.Errorf("%s: %s", name, got)
		}
		if got := c.call(protocol.OpListUsers, 0, nil).Status; (got == protocol.OK) != (x.want == protocol.OK) {
			t.Errorf("%s, and then: %s", name, got)
		}
	}
}

// TestStrangersMakeRoom: when too many connections have not logged in, the oldest of them goes, and nobody who has.
func TestStrangersMakeRoom(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	r.e.front.MaxStrangers = 3
	first := r.as("root")
	var all []*conn
	for range 200 {
		all = append(all, r.dial())
	}
	for i, c := range all {
		if got, want := c.failed == protocol.TooManyConnections, i < len(all)-3; got != want {
			t.Errorf("connection %d of %d is closed: %t", i, len(all), got)
		}
	}
	if n := r.inspect(nil).Strangers; n > 3*2+64+1 {
		t.Errorf("%d connections are remembered", n)
	}
	last := all[len(all)-3]
	last.hello(protocol.Features)
	if got := last.login("root", "root"); got != protocol.OK {
		t.Errorf("the oldest of the last ones: %s", got)
	}
	for range 10 {
		r.dial()
	}
	for _, c := range []*conn{first, last} {
		if c.failed != 0 {
			t.Errorf("a connection that has logged in is closed: %s", c.why)
		}
	}
}

// TestLoginsThatFail: nothing tells which users there are, and each failure takes a while.
func TestLoginsThatFail(t *testing.T) {
	t.Parallel() // each failed login waits for a second
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	c.addUser("root")
	first := func(c *conn, name string) string {
		status, a := c.loginStep("n,,n=" + name + ",r=abc")
		if status != protocol.OK || a.Done {
			t.Fatalf("the first step of %s: %s", name, status)
		}
		_, rest, _ := strings.Cut(string(a.Data), ",") // without the nonce
		return rest
	}
	if a, b := first(r.dialled(), "nobody"), first(r.dialled(), "nobody"); a != b || a == first(r.dialled(), "somebody") || !strings.Contains(a, ",i=100000") {
		t.Errorf("names that nobody has get %q and %q", a, b)
	}
	for name, attempt := range map[string]func(c *conn) protocol.Status{
		"a wrong password": func(c *conn) protocol.Status { return c.login("root", "toor") },
		"an unknown user":  func(c *conn) protocol.Status { return c.login("nobody", "nobody") },
		"nonsense": func(c *conn) protocol.Status {
			status, _ := c.loginStep("nonsense")
			return status
		},
		"the second step of another": func(c *conn) protocol.Status {
			first(c, "root")
			status, _ := c.loginStep("c=biws,r=abc,p=AAAA")
			return status
		},
	} {
		c, began := r.dialled(), time.Now()
		if got := attempt(c); got != protocol.LoginFailed || time.Since(began) < failedLogin {
			t.Errorf("%s: %s after %v", name, got, time.Since(began))
		}
		if got, _ := c.refusal(protocol.OpStats, nil); got != protocol.LoginRequired {
			t.Errorf("%s, and then: %s", name, got)
		}
		if got := c.login("root", "root"); got != protocol.OK {
			t.Errorf("%s, and then the right one: %s", name, got)
		}
	}
	if got := c.call(protocol.OpLogin, 0, &protocol.LoginRequest{Mechanism: "PLAIN"}).Status; got != protocol.Unsupported {
		t.Errorf("another mechanism: %s", got)
	}
}

func (r *rig) dialled() *conn {
	c := r.dial()
	c.hello(protocol.Features)
	return c
}

// TestSessionsBelongToUsers: nobody else can use one, whatever he may do, and nobody can use that of a user who is
// gone.
func TestSessionsBelongToUsers(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "consume group:*", "consume topic:*")
	root.sendBodies("jobs", "x", "y")
	r.commit()
	shop := r.as("shop")
	var session protocol.RegisterAnswer
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	shop.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{Group: "g", ConsumerID: "a"}, &session)
	p := shop.pop(popRequest(session.Session, "jobs", 1))
	receipt := p.Rows[0].Receipt
	want := protocol.NotAllowed
	stolen := func(when string) {
		t.Helper()
		for code, body := range map[protocol.Opcode]protocol.Body{
			protocol.OpHeartbeat:       &protocol.HeartbeatRequest{Session: session.Session},
			protocol.OpUnregister:      &protocol.UnregisterRequest{Session: session.Session},
			protocol.OpPop:             popRequest(session.Session, "jobs", 1),
			protocol.OpAck:             &protocol.AckRequest{Session: session.Session, Entries: []protocol.AckEntry{{Receipt: receipt}}},
			protocol.OpChangeInvisible: &protocol.ChangeInvisibleRequest{Session: session.Session, Entries: []protocol.ChangeEntry{{Receipt: receipt, Ordinal: 1}}},
			protocol.OpCheckpoint:      &protocol.CheckpointRequest{Session: session.Session, Receipt: receipt},
			protocol.OpFail:            failRequest(session.Session, receipt, "error", "traceback"),
			protocol.OpFinish:          &protocol.FinishRequest{Session: session.Session, Entries: []protocol.FinishEntry{{Receipt: receipt}}},
			protocol.OpOutput:          &protocol.OutputRequest{Session: session.Session, Entries: []protocol.OutputEntry{{Receipt: receipt}}},
			protocol.OpReportStalled:   &protocol.ReportStalledRequest{Session: session.Session},
			protocol.OpDeclareTasks:    &protocol.DeclareTasksRequest{Session: session.Session, Topic: "orders"},
			protocol.OpProgress:        &protocol.ProgressRequest{Session: session.Session, Notes: make([]protocol.ProgressNote, 1)},
		} {
			if !code.OfSession() {
				t.Errorf("%s is not of a session", code)
			}
			if got, _ := root.refusal(code, body); got != want {
				t.Errorf("%s: %s of another user's session: %s", when, code, got)
			}
		}
	}
	stolen("at once")
	r.restart()
	root = r.as("root")
	stolen("after a restart")
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	root, shop = r.as("root"), r.as("shop")
	stolen("from a snapshot")
	if res := shop.ack(session.Session, receipt)[0]; res.Status != protocol.OK {
		t.Errorf("its own: %+v", res)
	}
	root.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: "shop"}, nil)
	if got, _ := shop.refusal(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: session.Session}); got != protocol.LoginRequired {
		t.Errorf("a user who is gone: %s", got)
	}
	root.addUser("shop", "consume group:*", "consume topic:*")
	shop = r.as("shop")
	want = protocol.SessionFenced // deleting the user has ended the session
	stolen("a new user of the name")
	if got, _ := shop.refusal(protocol.OpHeartbeat, &protocol.HeartbeatRequest{Session: session.Session}); got != want {
		t.Errorf("a new user of the name has the session: %s", got)
	}
}

// TestRightsOfEveryRequest: each request does what a right allows, and nothing without it.
func TestRightsOfEveryRequest(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("none")
	payload := encoded(t, "x")
	nonce := [protocol.NonceBytes]byte{1}
	requests := map[protocol.Opcode]struct {
		body  protocol.Body
		right string
	}{
		protocol.OpSend:         {&protocol.SendRequest{Topic: "orders", Queue: protocol.AnyQueue, Messages: [][]byte{payload}}, "send topic:orders"},
		protocol.OpRegister:     {&protocol.RegisterRequest{Group: "billing", ConsumerID: "a", Nonce: nonce}, "consume group:billing"},
		protocol.OpRecall:       {&protocol.RecallRequest{Topic: "orders", Entries: make([]protocol.DelayRef, 1)}, "send topic:orders"},
		protocol.OpReschedule:   {&protocol.RescheduleRequest{Topic: "orders", Entries: make([]protocol.RescheduleEntry, 1)}, "send topic:orders"},
		protocol.OpListDelayed:  {&protocol.ListDelayedRequest{Topic: "orders", Max: 1}, "look topic:orders"},
		protocol.OpFindDelayed:  {&protocol.FindDelayedRequest{Page: protocol.ListDelayedRequest{Topic: "orders", Max: 1}}, "look topic:orders"},
		protocol.OpPeekDelayed:  {&protocol.PeekDelayedRequest{Topic: "orders"}, "look topic:orders"},
		protocol.OpPeek:         {&protocol.PeekRequest{Topic: "orders", Max: 1}, "look topic:orders"},
		protocol.OpFindMessage:  {&protocol.FindMessageRequest{Topic: "orders", UniqueKey: []byte("k")}, "look topic:orders"},
		protocol.OpWait:         {&protocol.WaitRequest{Topic: "orders", UniqueKey: []byte("k")}, "look topic:orders"},
		protocol.OpCancel:       {&protocol.CancelRequest{Topic: "orders", UniqueKey: []byte("k")}, "cancel topic:orders"},
		protocol.OpSignal:       {&protocol.SignalRequest{Topic: "orders", UniqueKey: []byte("k"), Name: "ok"}, "signal topic:orders"},
		protocol.OpShowAttempts: {&protocol.ShowAttemptsRequest{Group: "billing", Topic: "orders"}, "look group:billing"},
		protocol.OpListDead:     {&protocol.ListDeadRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpListOpen:     {&protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "billing", Max: 1}}, "look group:billing"},
		protocol.OpChangeOpen: {&protocol.ChangeOpenRequest{Change: protocol.RetryNow, Messages: protocol.DeadRequest{
			Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1),
		}}, "manage group:billing"},
		protocol.OpRetryDead:     {&protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1)}, "manage group:billing"},
		protocol.OpDropDead:      {&protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: make([]protocol.DeadRef, 1)}, "manage group:billing"},
		protocol.OpListLeases:    {&protocol.ListLeasesRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpChangeLease:   {&protocol.ChangeLeaseRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpListSessions:  {&protocol.ListSessionsRequest{Group: "billing", Max: 1}, "look group:billing"},
		protocol.OpFenceSession:  {&protocol.FenceSessionRequest{Group: "billing", Session: 1}, "manage group:billing"},
		protocol.OpCreateTopic:   {&protocol.CreateTopicRequest{Name: "orders", Queues: 1}, "manage topic:orders"},
		protocol.OpUpdateTopic:   {&protocol.UpdateTopicRequest{Name: "orders", Queues: 8}, "manage topic:orders"},
		protocol.OpPutTopic:      {&protocol.PutTopicRequest{Name: "orders", Queues: 8}, "manage topic:orders"},
		protocol.OpDeleteTopic:   {&protocol.NameRequest{Name: "orders"}, "manage topic:orders"},
		protocol.OpPurgeTopic:    {&protocol.NameRequest{Name: "orders"}, "manage topic:orders"},
		protocol.OpCreateGroup:   {&protocol.GroupRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpUpdateGroup:   {&protocol.GroupRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpDeleteGroup:   {&protocol.NameRequest{Name: "billing"}, "manage group:billing"},
		protocol.OpShowRules:     {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpShowGroup:     {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpMeasureGroup:  {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpShowDemand:    {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpListTasks:     {&protocol.ListTasksRequest{Group: "billing"}, "look group:billing"},
		protocol.OpShowTimeline:  {&protocol.ShowTimelineRequest{MaxPoints: 1, Groups: []string{"billing"}}, "look group:billing"},
		protocol.OpResetGroup:    {&protocol.ResetGroupRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpSetFilter:     {&protocol.SetFilterRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpSubscribe:     {&protocol.SubscribeRequest{Group: "billing", Topic: "orders"}, "manage group:billing"},
		protocol.OpListKeys:      {&protocol.NameRequest{Name: "billing"}, "look group:billing"},
		protocol.OpSetKeyLimit:   {&protocol.SetKeyLimitRequest{Running: 1, PerSecond: 1, Group: "billing", Key: "a"}, "manage group:billing"},
		protocol.OpQueryOffset:   {&protocol.QueryOffsetRequest{Group: "billing", Topic: "orders"}, "look group:billing"},
		protocol.OpListActions:   {&protocol.ListActionsRequest{Max: 1}, "look *"},
		protocol.OpPutUser:       {&protocol.PutUserRequest{SetRights: true, Name: "none"}, "manage *"},
		protocol.OpDeleteUser:    {&protocol.NameRequest{Name: "nobody"}, "manage *"},
		protocol.OpListUsers:     {nil, "manage *"},
		protocol.OpPrepareStop:   {&protocol.PrepareStopRequest{}, "manage *"},
		protocol.OpChangeCluster: {&protocol.ChangeClusterRequest{Change: protocol.TransferLead}, "manage *"},
		protocol.OpBeginBackup:   {&protocol.BeginBackupRequest{}, "manage *"},
		protocol.OpReadBackup:    {&protocol.ReadBackupRequest{Length: 1}, "manage *"},
		protocol.OpEndBackup:     {&protocol.EndBackupRequest{}, "manage *"},

		protocol.OpPutSchedule:   {everySecond(t, "s", "orders"), "manage topic:orders"},
		protocol.OpListSchedules: {&protocol.ListSchedulesRequest{Topic: "orders"}, "look topic:orders"},
	}
	// They need no right. Lists leave out what may not be seen: TestListsOfUsers.
	free := map[protocol.Opcode]bool{
		protocol.OpHello: true, protocol.OpLogin: true, protocol.OpStats: true, protocol.OpListHidden: true,
		protocol.OpListFailures: true, protocol.OpListMembers: true, protocol.OpEndWait: true,
		protocol.OpDeleteSchedule: true, // its right depends on the schedule: see TestRightsOfSchedules
		protocol.OpChangeSchedule: true,
		protocol.OpListSteps:      true, // it needs two rights: see TestAResultThatItsReaderMayNotSeeIsHiddenAndStopsTheParent
		protocol.OpListTopics:     true, protocol.OpListTopicRules: true, protocol.OpListGroups: true, protocol.OpListStalled: true, protocol.OpListBacklog: true,
	}
	root.addUser("one")
	one := r.as("one")
	try := func(right string, code protocol.Opcode, body protocol.Body) (protocol.Status, protocol.ErrorBody) {
		root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "one", Rights: rightsOf(t, right)}, nil)
		if body == nil {
			return one.refusal(code, nil)
		}
		return one.refusal(code, body)
	}
	for _, code := range protocol.Opcodes() {
		x, tested := requests[code]
		if served := r.e.served(code); !served || free[code] || code.OfSession() {
			if tested {
				t.Errorf("%s needs no right", code)
			}
			continue
		}
		if !tested {
			t.Errorf("%s needs a right, and a row here", code)
			continue
		}
		if got, _ := try(x.right, code, x.body); got == protocol.NotAllowed || got == protocol.LoginRequired {
			t.Errorf("%s with %q: %s", code, x.right, got)
		}
		verb, names, _ := strings.Cut(x.right, " ")
		for _, other := range []string{
			"send topic:other", "send *", "consume topic:other", "look topic:order", "manage topic:other", "manage group:other", "look group:bill?",
		} {
			if action, _, _ := strings.Cut(other, " "); action == verb && strings.HasSuffix(other, "*") || action == "consume" && verb == "look" && names == "*" {
				continue
			}
			got, why := try(other, code, x.body)
			if got != protocol.NotAllowed || !strings.Contains(why.Message, fmt.Sprintf("%q", x.right)) {
				t.Errorf("%s with %q: %s, %s", code, other, got, why.Message)
			}
		}
	}
}

// TestListsOfUsers leave out what the user may not see. What may not be made is not made by its first use.
func TestListsOfUsers(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "send topic:shop.*", "look topic:shop.*", "consume group:shop")
	sent := root.sendBodies("shop.orders", "x")[0]
	hidden := root.sendBodies("bank", "y")[0]
	r.commit()
	for _, group := range []string{"shop", "bank"} {
		for _, topic := range []string{"shop.orders", "bank"} {
			root.pop(popRequest(root.register(group, "a"+topic).Session, topic, 1))
		}
	}
	shop := r.as("shop")
	var topics protocol.ListTopicsAnswer
	shop.ok(protocol.OpListTopics, 0, nil, &topics)
	if len(topics.Topics) != 1 || topics.Topics[0].Name != "shop.orders" {
		t.Errorf("%+v", topics)
	}
	root.limit("shop.orders", 60_000, 0)
	root.limit("bank", 60_000, 0)
	var limits protocol.ListTopicRulesAnswer
	shop.ok(protocol.OpListTopicRules, 0, nil, &limits)
	if len(limits.Rules) != 1 || limits.Rules[0].Topic != topics.Topics[0].ID {
		t.Errorf("%+v", limits)
	}
	var groups protocol.ListGroupsAnswer
	shop.ok(protocol.OpListGroups, 0, nil, &groups)
	if len(groups.Groups) != 1 || groups.Groups[0].Name != "shop" || groups.Groups[0].Leased != 2 {
		t.Errorf("%+v", groups)
	}
	rows, _ := shop.listBacklog("", "")
	for name := range rows {
		if name[1] != "shop" {
			t.Errorf("%q is in the backlog", name)
		}
	}
	var found protocol.FindMessageAnswer
	shop.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: sent.MessageID}, &found)
	if found.Topic != "shop.orders" || len(found.Groups) != 1 || found.Groups[0].Group != "shop" {
		t.Errorf("%+v", found)
	}
	found = protocol.FindMessageAnswer{}
	shop.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: hidden.MessageID}, &found)
	if found.State != protocol.MessageUnknown || found.Topic != "" {
		t.Errorf("a message that may not be seen: %+v", found)
	}
	req := protocol.SendRequest{Topic: "shop.new", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}}
	if got := shop.call(protocol.OpSend, protocol.FlagCreate, &req).Status; got != protocol.TopicNotFound {
		t.Errorf("a topic by its first message: %s", got)
	}
}

// TestOwnPassword: everybody may change his own, and nothing else of himself.
func TestOwnPassword(t *testing.T) {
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

func TestARightToAGroupEndsForItsSessions(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.keyed(protocol.GroupRules{})
	c.addUser("root")
	root := r.as("root")
	root.addUser("w", "consume topic:jobs", "consume group:g")
	w := r.as("w")
	s := w.register("g", "w").Session
	root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{Name: "w", SetRights: true, Rights: rightsOf(t, "consume topic:jobs", "consume group:other")}, nil)
	root.sendBodies("jobs", "x")
	if a := w.call(protocol.OpPop, 0, popRequest(s, "jobs", 1)); a.Status != protocol.NotAllowed {
		t.Errorf("a pop in a group without the right: %s", a.Status)
	}
}
