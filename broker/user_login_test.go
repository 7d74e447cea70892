package broker

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/protocol"
)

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

func scramClient(t *testing.T, user, password string) *scram.Client {
	client, err := scram.SHA256.NewClient(user, password, "")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// finishLogins sends the proofs in order without waiting in between, and returns the status and the message of each answer.
func finishLogins(attempts ...*loginAttempt) (results []string) {
	for _, a := range attempts {
		a.id = a.start(protocol.OpLogin, 0, &protocol.LoginRequest{Mechanism: protocol.MechanismScram, Data: []byte(a.proof)})
	}
	for _, a := range attempts {
		got, why := a.wait(a.id), protocol.ErrorBody{}
		if got.Status != protocol.OK {
			_ = why.Decode(got.body)
		}
		results = append(results, got.Status.String()+": "+why.Message)
	}
	return results
}

func TestWrongPasswordsAreLimitedForEachAddressAndUser(t *testing.T) {
	synctest.Test(t, testWrongPasswordsAreLimited)
}

func testWrongPasswordsAreLimited(t *testing.T) {
	const shared, wrong, limited = "192.0.2.7:1", "LOGIN_FAILED: the user is unknown", "INTERNAL: too many logins"
	r := newRig(t, nil)
	early := r.dialFrom(shared, false)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "look *")
	open := r.dialFrom(shared, false)
	open.login("shop", "shop")

	right, stale := scramClient(t, "shop", "shop"), scramClient(t, "shop", "old")
	cases := []struct {
		name    string
		attempt *loginAttempt
		want    string
	}{
		{"the first wrong password", r.dialFrom(shared, false).prepareLogin(stale), wrong},
		{"a right password in between", r.dialFrom(shared, false).prepareLogin(right), "OK"},
		{"the second wrong password", r.dialFrom("192.0.2.7:2", false).prepareLogin(stale), wrong},
		{"the third wrong password", r.dialFrom(shared, false).prepareLogin(stale), limited},
		{"a right password at the limit", r.dialFrom(shared, false).prepareLogin(right), limited},
		{"a connection that is older than the users", early.prepareLogin(right), "LOGIN_FAILED: too many logins"},
		{"another user", r.dialFrom(shared, false).prepareLogin(scramClient(t, "root", "root")), "OK"},
		{"another address", r.dialFrom("192.0.2.8:1", false).prepareLogin(right), "OK"},
		{"a login of the HTTP API that reconnects", r.dialFrom(shared, true).prepareLogin(right), "OK"},
	}
	var attempts []*loginAttempt
	for _, c := range cases {
		attempts = append(attempts, c.attempt)
	}
	for i, got := range finishLogins(attempts...) {
		c := cases[i]
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
		if status, _ := c.attempt.refusal(protocol.OpListTopics, nil); (status == protocol.OK) != (c.want == "OK") {
			t.Errorf("%s: the next request gets %s", c.name, status)
		}
	}
	open.ok(protocol.OpListTopics, 0, nil, nil)
	if failed, refused := root.stat("logins_failed"), root.stat("logins_limited"); failed != 2 || refused != 3 {
		t.Errorf("%d logins are counted as failed, and %d as limited", failed, refused)
	}
	synctest.Wait()
	if got := early.login("shop", "shop"); got != protocol.OK {
		t.Errorf("after the penalty: %s", got)
	}
}

func TestThousandWorkersAtOneAddressLogInAtOnce(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.dialled().addUser("root")
	right := scramClient(t, "root", "root")
	for wave := range 10 { // the broker keeps only a few hundred connections without a login
		var attempts []*loginAttempt
		for i := range 100 {
			attempts = append(attempts, r.dialFrom(fmt.Sprint("192.0.2.7:", 100*wave+i), false).prepareLogin(right))
		}
		for _, got := range finishLogins(attempts...) {
			if got != "OK: " {
				t.Fatal(got)
			}
		}
	}
}
