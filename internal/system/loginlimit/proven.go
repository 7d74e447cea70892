package loginlimit

import "sync"

// maxProven limits the users that one connection can add to Proven.
const maxProven = 16

// Proven remembers the users as which one connection has logged in. Their requests on it need no slot, so a guesser at
// the same address does not interrupt them. The zero value is empty, and a nil *Proven remembers nothing.
type Proven struct {
	mu    sync.Mutex
	users map[string]bool
}

// Add records that the connection has presented the right password of a user.
func (p *Proven) Add(user string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.users == nil {
		p.users = map[string]bool{}
	}
	if len(p.users) < maxProven {
		p.users[user] = true
	}
}

// Exempts reports whether a request needs no slot. A password that is not known to be right ends the user's exemption,
// because the connection may belong to a proxy that shares it with a guesser.
func (p *Proven) Exempts(user string, right bool) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !right {
		delete(p.users, user)
	}
	return p.users[user]
}
