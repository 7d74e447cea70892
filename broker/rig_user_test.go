package broker

import (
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

var manageAll = protocol.UserRight{Actions: protocol.MayManage, Pattern: "*"}

// loginAttempt is a SCRAM exchange whose second step is prepared.
type loginAttempt struct {
	*conn
	proof string
	id    uint64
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

// rigWithWorker has the topic jobs, the group g, the administrator root, and the user w, who may consume there.
func rigWithWorker(t *testing.T) (r *rig, root *conn) {
	r = newRig(t, nil)
	r.dialled().addUser("root")
	root = r.as("root")
	root.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	root.addUser("w", "consume topic:jobs", "consume group:g")
	return r, root
}

func (c *conn) setRights(user string, rights ...string) {
	c.r.t.Helper()
	c.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: user, Rights: rightsOf(c.r.t, rights...)}, nil)
}

func (c *conn) setPassword(user, password string) protocol.Status {
	c.r.t.Helper()
	request := &protocol.PutUserRequest{SetSecret: true, Name: user, Secret: secretOf(c.r.t, password)}
	return c.call(protocol.OpPutUser, 0, request).Status
}

func (c *conn) deleteUser(user string) {
	c.r.t.Helper()
	c.ok(protocol.OpDeleteUser, 0, &protocol.NameRequest{Name: user}, nil)
}

// limitUser sets limits of a user.
func (c *conn) limitUser(user string, limits ...protocol.UserLimit) {
	c.r.t.Helper()
	c.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{Name: user, Limits: limits}, nil)
}

// passes sends requests until one is throttled, and returns how many were not, and when to come back.
func (c *conn) passes(code protocol.Opcode, body protocol.Body) (n int, comeBack time.Duration) {
	c.r.t.Helper()
	for ; n < 10_000; n++ {
		switch got, why := c.refusal(code, body); got {
		case protocol.OK:
		case protocol.Throttled:
			return n, time.Duration(why.Detail) * time.Millisecond
		default:
			c.r.t.Fatalf("%s: %s, %s", code, got, why.Message)
		}
	}
	c.r.t.Fatalf("%d requests have passed", n)
	return 0, 0
}
