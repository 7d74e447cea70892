package broker

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/protocol"
)

// loginAttempt is a SCRAM exchange whose second step is prepared.
type loginAttempt struct {
	*conn
	proof string
	id    uint64
}

func (r *rig) dialFrom(addr string, inProcess bool) *conn {
	c := &conn{r: r, answers: map[uint64]answer{}, addr: addr, own: inProcess}
	r.loop.Open(c)
	c.hello(protocol.Features)
	return c
}

func (c *conn) prepareLogin(client *scram.Client) *loginAttempt {
	c.r.t.Helper()
	talk := client.NewConversation()
	first, _ := talk.Step("")
	_, challenge := c.loginStep(first)
	proof, err := talk.Step(string(challenge.Data))
	if err != nil {
		c.r.t.Fatal(err)
	}
	return &loginAttempt{conn: c, proof: proof}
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
