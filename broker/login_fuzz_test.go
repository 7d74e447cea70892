package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// FuzzLogin: whatever a client sends as a log-in, it gets in by nothing but the password.
func FuzzLogin(f *testing.F) {
	f.Add("n,,n=root,r=abc", "c=biws,r=abc,p=AAAA")
	f.Add("y,a=other,n=root,r=abc", "c=eSws,r=abc,p=")
	f.Add("p=tls-exporter,,n=root,r=abc", "c=,r=,p=")
	f.Add("n,,n=ro=2Cot,r=abc", "")
	r := newRig(f, nil)
	r.dialled().addUser("root")
	l := r.e.NewLoop(func() {})
	f.Fuzz(func(t *testing.T, first, last string) {
		c, o := new(connState), new(op)
		for _, text := range []string{first, last, last} {
			if !l.loginStep(c, o, text) {
				return
			}
			var a protocol.LoginAnswer
			if err := a.Decode(o.body); err != nil || a.Done || c.user != 0 {
				t.Fatalf("user %d, done %t, %v", c.user, a.Done, err)
			}
		}
		t.Error("three steps of a log-in")
	})
}
