package broker

import (
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/protocol"
)

// failedLogin is for how long a log-in that has failed is not answered.
const failedLogin = time.Second

// usualIterations is what a name that nobody has seems to have been given.
const usualIterations = 100_000

// login takes a step of a log-in.
func (l *Loop) login(c *connState, h protocol.Header, call call, body []byte) {
	o, r := l.take(c, h, call), new(protocol.LoginRequest)
	err := r.Decode(body)
	switch {
	case !c.greeted:
		o.refuse(protocol.Invalid, 0, "a log-in before HELLO")
	case err != nil:
		o.status, o.why = protocol.Refusal(err)
	case r.Mechanism != protocol.MechanismScram && r.Mechanism != protocol.MechanismExternal:
		o.refuse(protocol.Unsupported, 0, "only "+protocol.MechanismScram+" and "+protocol.MechanismExternal+" are served")
	case l.e.users.Rules().Len() == 0 && c.foreign:
		o.refuse(protocol.LoginRequired, 0, noUsersYet)
	case l.e.users.Rules().Len() == 0:
		o.body = (&protocol.LoginAnswer{Done: true}).Append(o.body[:0])
	case r.Mechanism == protocol.MechanismExternal && !c.loginFails && l.loginByCertificate(c, o):
		o.body = (&protocol.LoginAnswer{Done: true}).Append(o.body[:0])
	case r.Mechanism == protocol.MechanismExternal || !l.loginStep(c, o, string(r.Data)):
		l.failLogin(c, o)
		return
	}
	l.answerNow(c, o)
}

// loginStep is false when the log-in has failed.
func (l *Loop) loginStep(c *connState, o *op, data string) bool {
	if c.loginFails {
		return false
	}
	if c.login == nil {
		c.login = l.e.scram.NewConversation()
	}
	answer, err := c.login.Step(data)
	if err != nil {
		return false
	}
	done := c.login.Done()
	if done {
		u, known := l.e.users.Rules().Named(c.login.Username())
		if !c.login.Valid() || !known {
			return false
		}
		l.loggedIn(c, o, u)
	}
	o.body = (&protocol.LoginAnswer{Done: done, Data: []byte(answer)}).Append(o.body[:0])
	return true
}

// loginByCertificate logs in the user whose name is the common name of the client's certificate, which TLS has
// verified.
func (l *Loop) loginByCertificate(c *connState, o *op) bool {
	t := c.peer.TLS()
	if t == nil || len(t.VerifiedChains) == 0 {
		return false
	}
	u, known := l.e.users.Rules().Named(t.PeerCertificates[0].Subject.CommonName)
	if known {
		l.loggedIn(c, o, u)
	}
	return known
}

// loggedIn ends a log-in that has succeeded, unless the user has too many connections.
func (l *Loop) loggedIn(c *connState, o *op, u *access.User) {
	counted := c.usage != nil
	if !l.connectAs(c, o, u) {
		c.login = nil
		return
	}
	if !counted && len(u.Limits) > 0 {
		l.count(c, u, &o.call, true)
	}
	c.user, c.login = u.ID, nil
	l.knows(c)
	l.e.stats.logins.Add(1)
}

// failLogin refuses a log-in, later, so that passwords can't be tried quickly.
func (l *Loop) failLogin(c *connState, o *op) {
	name := ""
	if c.login != nil {
		name = c.login.Username()
	}
	c.login, c.loginFails = nil, true
	l.e.stats.loginsFailed.Add(1)
	l.e.logger.Warn("a log-in has failed", "user", name, "addr", c.peer.Addr())
	o.refuse(protocol.LoginFailed, 0, "the user is unknown, or the password is wrong")
	time.AfterFunc(failedLogin, func() {
		l.put(inboxItem{call: func() {
			if c.loginFails = false; !c.closed {
				l.answerNow(c, o)
			} else {
				o.notUnderWay()
			}
		}})
		l.wake()
	})
}

// answerNow answers a request that the loop has decided by itself.
func (l *Loop) answerNow(c *connState, o *op) {
	out := c.peer.Out()
	at := len(out)
	out = l.appendAnswer(out, o)
	c.peer.SetOut(out)
	l.end(c, &o.call, out[at:])
	l.freed = append(l.freed, o)
}

// credentials are what a log-in is checked with. A name that nobody has gets some, too, always the same: so strangers
// do not learn which users there are.
func (e *Engine) credentials(name string) (scram.StoredCredentials, error) {
	if u, ok := e.users.Rules().Named(name); ok {
		s := &u.Secret
		return scram.StoredCredentials{
			KeyFactors: scram.KeyFactors{Salt: string(s.Salt), Iters: int(s.Iterations)}, StoredKey: s.StoredKey, ServerKey: s.ServerKey,
		}, nil
	}
	made := e.key.Derive("log-in of " + name)
	return scram.StoredCredentials{KeyFactors: scram.KeyFactors{Salt: string(made[:16]), Iters: usualIterations}, StoredKey: made, ServerKey: made}, nil
}
