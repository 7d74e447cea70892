package front

import (
	"bytes"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/protocol"
	"github.com/xdg-go/scram"
)

// loginTimeout is the longest time between the two steps of a SCRAM exchange.
const loginTimeout = 10 * time.Second

// scramExchange is a log-in between its two steps.
type scramExchange struct {
	*scram.ServerConversation
	user       *access.User  // as of the first step; nil: the name is unknown
	began      time.Duration // on the monotonic clock
	challenged bool          // the first step is done, so the next one tries a password
	limited    bool          // the limit on wrong passwords has refused the second step
}

func (fr *Front) newScramExchange() (*scramExchange, error) {
	x := &scramExchange{began: fr.Clock.Mono()}
	server, err := scram.SHA256.NewServer(func(name string) (scram.StoredCredentials, error) {
		x.user, _ = fr.State.Users.Rules().Named(name)
		return fr.credentials(name, x.user), nil
	})
	if err != nil {
		return nil, err
	}
	x.ServerConversation = server.NewConversation()
	return x, nil
}

// provenUser returns the user whose password a finished exchange has proven. It returns nil if the proof is wrong or
// late, or if the user was deleted or got another password after the first step.
func (fr *Front) provenUser(x *scramExchange) *access.User {
	if !x.Valid() || x.user == nil || fr.Clock.Mono()-x.began > loginTimeout {
		return nil
	}
	u, ok := fr.State.Users.Rules().WithID(x.user.ID)
	if !ok || !bytes.Equal(u.Secret.StoredKey, x.user.Secret.StoredKey) {
		return nil
	}
	return u
}

// login handles a LOGIN request.
func (l *Loop) login(c *conn, h protocol.Header, call request.Call, body []byte) {
	o, r := l.take(c, h, call), new(protocol.LoginRequest)
	err := r.Decode(body)
	switch {
	case !c.greeted:
		o.Refuse(protocol.Invalid, 0, "LOGIN must follow HELLO")
	case err != nil:
		o.Status, o.Why = protocol.Refusal(err)
	case r.Mechanism != protocol.MechanismScram && r.Mechanism != protocol.MechanismExternal:
		o.Refuse(protocol.Unsupported, 0, "only "+protocol.MechanismScram+" and "+protocol.MechanismExternal+" are served")
	case l.front.State.Users.Rules().Len() == 0 && c.foreign:
		o.Refuse(protocol.LoginRequired, 0, noUsersYet)
	case l.front.State.Users.Rules().Len() == 0:
		o.Body = (&protocol.LoginAnswer{Done: true}).Append(o.Body[:0])
	case r.Mechanism == protocol.MechanismExternal && !c.loginFails && l.loginByCertificate(c, o):
		o.Body = (&protocol.LoginAnswer{Done: true}).Append(o.Body[:0])
	case r.Mechanism == protocol.MechanismExternal || !l.loginStep(c, o, string(r.Data)):
		l.failLogin(c, o)
		return
	}
	l.answerNow(c, o)
}

// loginStep advances the SCRAM exchange, and returns false if the log-in has failed.
func (l *Loop) loginStep(c *conn, o *leader.Request, data string) bool {
	if c.loginFails {
		return false
	}
	if c.login == nil {
		var err error
		if c.login, err = l.front.newScramExchange(); err != nil {
			return false
		}
	}
	answer, err := c.login.Step(data)
	c.login.limited = c.login.challenged && !l.admitsGuess(c)
	if err != nil || c.login.limited {
		return false
	}
	c.login.challenged = true
	done := c.login.Done()
	if done {
		since := l.front.UserChanges.Load()
		u := l.front.provenUser(c.login)
		if u == nil {
			return false
		}
		l.loggedIn(c, o, u, since)
	}
	o.Body = (&protocol.LoginAnswer{Done: done, Data: []byte(answer)}).Append(o.Body[:0])
	return true
}

// admitsGuess counts the proof of a finished exchange against the limit on wrong passwords. The console and the HTTP API
// apply that limit before they connect, and their open logins must survive a guesser at the same address.
func (l *Loop) admitsGuess(c *conn) bool {
	caller := loginlimit.Caller{Addr: c.peer.Addr(), User: c.login.Username()}
	return c.peer.InProcess() || l.front.Options.LoginLimit.Try(caller, c.login.Valid())
}

// loginByCertificate logs in the user whose name is the common name of the client's certificate, which TLS has
// verified.
func (l *Loop) loginByCertificate(c *conn, o *leader.Request) bool {
	t := c.peer.TLS()
	if t == nil || len(t.VerifiedChains) == 0 {
		return false
	}
	since := l.front.UserChanges.Load()
	u, known := l.front.State.Users.Rules().Named(t.PeerCertificates[0].Subject.CommonName)
	if known {
		l.loggedIn(c, o, u, since)
	}
	return known
}

// loggedIn completes a successful log-in, unless the user has too many connections. since is the value that
// Node.UserChanges had before u was looked up.
func (l *Loop) loggedIn(c *conn, o *leader.Request, u *access.User, since uint64) {
	counted := c.usage != nil
	if !l.connectAs(c, o, u) {
		c.login = nil
		return
	}
	if !counted && len(u.Limits) > 0 {
		l.count(c, u, &o.Call, true, false)
	}
	c.user, c.since, c.login = u.ID, since, nil
	l.knows(c)
	l.front.Stats.Logins.Add(1)
}

const tooManyGuesses = "too many logins from this address had a wrong password, so this one was not checked: try again in a second"

// failLogin refuses a log-in after a delay, which also keeps clients that retry at once from flooding the broker.
func (l *Loop) failLogin(c *conn, o *leader.Request) {
	name, limited := "", false
	if c.login != nil {
		name, limited = c.login.Username(), c.login.limited
	}
	c.login, c.loginFails = nil, true
	switch {
	case limited && c.stranger.Load():
		// The released Go and Python clients all retry only after this status and two others, which mean that the broker
		// is down and that its leases may stand still.
		o.Refuse(protocol.Internal, 0, tooManyGuesses)
	case limited:
		// The connection is in use, as when it is older than the first user. Clients retry on it after this status, whereas
		// any other status makes them close it, which can end their sessions.
		o.Refuse(protocol.LoginFailed, 0, tooManyGuesses)
	default:
		l.front.Stats.LoginsFailed.Add(1)
		l.front.Logger.Warn("a log-in has failed", "user", name, "addr", c.peer.Addr())
		o.Refuse(protocol.LoginFailed, 0, "the user is unknown, or the password is wrong")
	}
	time.AfterFunc(loginlimit.Penalty, func() {
		l.put(inboxItem{call: func() {
			if c.loginFails = false; !c.closed {
				l.answerNow(c, o)
			} else {
				o.EndInFlight()
			}
		}})
		l.wake()
	})
}

// answerNow answers a request that the loop has decided by itself.
func (l *Loop) answerNow(c *conn, o *leader.Request) {
	out := c.peer.Out()
	at := len(out)
	out = l.appendAnswer(out, o)
	c.peer.SetOut(out)
	l.end(c, &o.Call, out[at:])
	l.freed = append(l.freed, o)
}

// credentials returns what a log-in is checked against. An unknown name gets fake credentials that never change, so
// that clients cannot find out which users exist.
func (fr *Front) credentials(name string, u *access.User) scram.StoredCredentials {
	if u != nil {
		s := &u.Secret
		return scram.StoredCredentials{
			KeyFactors: scram.KeyFactors{Salt: string(s.Salt), Iters: int(s.Iterations)}, StoredKey: s.StoredKey, ServerKey: s.ServerKey,
		}
	}
	made := fr.Key.Derive("log-in of " + name)
	return scram.StoredCredentials{KeyFactors: scram.KeyFactors{Salt: string(made[:16]), Iters: protocol.PasswordIterations}, StoredKey: made, ServerKey: made}
}
