package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	willGrace = protocol.WillGraceMs * time.Millisecond
	fewTicks  = 100 * time.Millisecond
)

// mortal is a worker of group g that has a will.
type mortal struct {
	*conn
	carrier         *conn
	client, session uint64
}

func (r *rig) mortal(client uint64) *mortal {
	r.t.Helper()
	m := &mortal{conn: r.numbered(client, 1), client: client}
	m.session = m.register("g", fmt.Sprint(client)).Session
	m.beatWithWill()
	m.openWill()
	return m
}

func (m *mortal) beatWithWill() {
	m.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: m.session, CloseGraceMs: protocol.WillGraceMs, Will: true}, nil)
}

func (m *mortal) openWill() {
	m.carrier = m.r.greeted()
	m.carrier.ok(protocol.OpOpenWill, 0, &protocol.OpenWillRequest{ClientID: m.client, Connection: 1}, nil)
}

// direct replaces the carrier with one on which the client sees no proxy.
func (m *mortal) direct() { m.openDirectWill(m.r.greeted(), rigAddr) }

func (m *mortal) directToFollower() {
	carrier := m.r.greeted()
	carrier.relayed = true
	m.openDirectWill(carrier, rigAddr)
}

func (m *mortal) openDirectWill(carrier *conn, dialed string) {
	m.carrier = carrier
	carrier.ok(protocol.OpOpenWill, 0, &protocol.OpenWillRequest{ClientID: m.client, Connection: 1, Dialed: dialed}, nil)
}

const translatedAddr = "192.0.2.9:7650"

// translated replaces the carrier with one that leads through address translation.
func (m *mortal) translated() { m.openDirectWill(m.r.greeted(), translatedAddr) }

// statesProxy is translated for a client that is set to be behind a proxy.
func (m *mortal) statesProxy(isRelayed bool) {
	m.carrier = m.r.greeted()
	m.carrier.relayed = isRelayed
	m.carrier.ok(protocol.OpOpenWill, 0, &protocol.OpenWillRequest{ClientID: m.client, Connection: 1, KeepsPort: true}, nil)
}

// dieUnderLoad is a death whose last frames the broker reads late and together, and whose close it reads even later.
func (m *mortal) dieUnderLoad() {
	m.revoke()
	m.will()
	m.r.advance(fewTicks)
	m.finish()
}

func (m *mortal) leave() {
	m.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{
		Session: m.session, CloseGraceMs: protocol.WillGraceMs, Will: true, Leaving: true,
	}, nil)
}

// finish is a cut in which the carrier ends with FIN instead of a reset.
func (m *mortal) finish() {
	m.carrier.gotFIN = true
	m.cut()
}

func (m *mortal) dieSlowly() {
	m.r.advance(protocol.WillHoldMs * time.Millisecond)
	m.will()
	m.r.advance(time.Second)
	m.finish()
}

// dieWithGuard is a death after which the guard keeps the carrier open until the handlers have exited.
func (m *mortal) dieWithGuard() {
	m.will()
	m.close()
	m.endGuard()
}

func (m *mortal) endGuard() {
	m.r.advance(fewTicks)
	m.carrier.gotFIN = true
	m.carrier.close()
}

// cutMainFirst resets the carrier after an unrevoked will, the given time after the end of the main connection.
func (m *mortal) cutMainFirst(gap time.Duration) {
	m.will()
	m.r.advance(fewTicks)
	m.close()
	m.r.advance(gap)
	m.carrier.close()
}

func (m *mortal) will()   { m.carrier.start(protocol.OpWill, 0, &protocol.WillRequest{}) }
func (m *mortal) revoke() { m.carrier.start(protocol.OpWill, 0, &protocol.WillRequest{Revoked: true}) }

func (m *mortal) cut() {
	m.carrier.close()
	m.close()
}

func (m *mortal) die() {
	m.revoke()
	m.will()
	m.cut()
}

func TestAWillDecidesWhenASessionEnds(t *testing.T) {
	const atOnce, afterGrace, atTimeout = "at once", "after the grace", "at the timeout"
	const pause, together = protocol.WillHoldMs * time.Millisecond, protocol.WillCloseMs * time.Millisecond
	for name, c := range map[string]struct {
		happens func(*mortal)
		want    string
	}{
		"a death":                              {(*mortal).die, atOnce},
		"the main connection closes first":     {func(m *mortal) { m.close(); m.will(); m.carrier.close() }, atOnce},
		"a cut":                                {(*mortal).cut, atTimeout},
		"a cut after a revocation":             {func(m *mortal) { m.will(); m.revoke(); m.cut() }, atTimeout},
		"a pause":                              {(*mortal).will, atTimeout},
		"only the carrier closes":              {func(m *mortal) { m.will(); m.carrier.close() }, atTimeout},
		"only the main connection closes":      {func(m *mortal) { m.will(); m.close() }, atTimeout},
		"a cut as the will escapes":            {func(m *mortal) { m.r.advance(pause); m.will(); m.cut() }, afterGrace},
		"a cut long after an early will":       {func(m *mortal) { m.will(); m.r.advance(fewTicks); m.finish() }, atTimeout},
		"a cut long after a delayed will":      {func(m *mortal) { m.r.advance(2 * time.Second); m.will(); m.r.advance(fewTicks); m.finish() }, atTimeout},
		"a slow death far away":                {func(m *mortal) { m.r.advance(2 * pause); m.dieSlowly() }, afterGrace},
		"a delayed death":                      {func(m *mortal) { m.r.advance(time.Second); m.will(); m.finish() }, afterGrace},
		"a slow death":                         {(*mortal).dieSlowly, afterGrace},
		"guard: a will that seems too young":   {(*mortal).dieWithGuard, afterGrace},
		"guard: a will that seems too old":     {func(m *mortal) { m.r.advance(2 * time.Second); m.dieWithGuard() }, afterGrace},
		"guard: a follower relays it":          {func(m *mortal) { m.directToFollower(); m.dieWithGuard() }, afterGrace},
		"guard: the will is revoked":           {func(m *mortal) { m.close(); m.will(); m.revoke(); m.endGuard() }, atTimeout},
		"a proxy closes the main one first":    {func(m *mortal) { m.cutMainFirst(together) }, atTimeout},
		"the carrier outlives the main one":    {func(m *mortal) { m.cutMainFirst(together + time.Millisecond) }, afterGrace},
		"translated: a reset after the main":   {func(m *mortal) { m.translated(); m.cutMainFirst(fewTicks) }, atTimeout},
		"a slow death after a late read":       {func(m *mortal) { m.r.advance(pause - 10*time.Millisecond); m.will(); m.r.advance(pause); m.finish() }, afterGrace},
		"direct: a slow death":                 {func(m *mortal) { m.direct(); m.dieSlowly() }, atOnce},
		"direct: FIN long after an early will": {func(m *mortal) { m.direct(); m.will(); m.r.advance(pause); m.finish() }, atOnce},
		"direct: FIN after a revocation":       {func(m *mortal) { m.direct(); m.will(); m.revoke(); m.finish() }, atTimeout},
		"direct: a reset with the will":        {func(m *mortal) { m.direct(); m.will(); m.cut() }, atTimeout},
		"direct: a reset after a pause":        {func(m *mortal) { m.direct(); m.r.advance(pause); m.will(); m.cut() }, atTimeout},
		"a proxy keeps the client's port":      {func(m *mortal) { m.translated(); m.dieSlowly() }, afterGrace},
		"translated: a death under load":       {func(m *mortal) { m.translated(); m.dieUnderLoad() }, afterGrace},
		"translated: a stated proxy":           {func(m *mortal) { m.statesProxy(false); m.dieUnderLoad() }, afterGrace},
		"translated: a follower relays it":     {func(m *mortal) { m.statesProxy(true); m.dieUnderLoad() }, atTimeout},
		"translated: a late reset":             {func(m *mortal) { m.translated(); m.will(); m.r.advance(fewTicks); m.cut() }, atTimeout},
		"translated: FIN after a revocation":   {func(m *mortal) { m.translated(); m.will(); m.revoke(); m.finish() }, atTimeout},
		"direct, but a follower relays it":     {func(m *mortal) { m.directToFollower(); m.dieSlowly() }, afterGrace},
		"relayed: a death":                     {func(m *mortal) { m.directToFollower(); m.will(); m.finish() }, atOnce},
		"relayed: a reset with the will":       {func(m *mortal) { m.directToFollower(); m.die() }, atTimeout},
		"relayed: a reset after a pause":       {func(m *mortal) { m.directToFollower(); m.r.advance(pause); m.will(); m.cut() }, atTimeout},
		"relayed: a reset after the main":      {func(m *mortal) { m.directToFollower(); m.cutMainFirst(fewTicks) }, atTimeout},
		"the broker closes the carrier":        {func(m *mortal) { m.carrier.bye = true; m.die() }, atTimeout},
		"the broker closes the main one":       {func(m *mortal) { m.bye = true; m.die() }, atTimeout},
		"a new carrier":                        {func(m *mortal) { m.will(); m.carrier.close(); m.openWill(); m.close() }, atTimeout},
		"the session has no will":              {func(m *mortal) { m.beat(m.session, 0); m.die() }, atTimeout},
		"the client is back in time": {func(m *mortal) {
			m.r.advance(pause)
			m.will()
			m.cut()
			m.conn = m.r.numbered(m.client, 2)
			m.beatWithWill()
		}, atTimeout},
		"the will of an old connection": {func(m *mortal) {
			m.close()
			m.conn = m.r.numbered(m.client, 2)
			m.beatWithWill()
			m.will()
			m.carrier.close()
		}, atTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			m := r.mortal(7)
			c.happens(m)
			got := "never"
			for i, wait := range []time.Duration{fewTicks, willGrace, 10 * time.Second} {
				r.tickFor(wait)
				if !r.lives(m.session) {
					got = []string{atOnce, afterGrace, atTimeout}[i]
					break
				}
			}
			stats := r.greeted().stats()
			if got != c.want || (stats["sessions_died"] == 0) != (c.want == atTimeout) || stats["sessions_ended_expired"] != 1 {
				t.Errorf("the session ended %s, want %s; %d died, %d expired", got, c.want, stats["sessions_died"], stats["sessions_ended_expired"])
			}
			if len(m.carrier.out) > 0 {
				t.Error("the carrier has got input, which would destroy a will")
			}
		})
	}
}

func TestAWaveOfDeathsIsForgivenOnce(t *testing.T) {
	r := newRig(t, nil)
	admin := r.greeted()
	admin.createGroup("g", protocol.GroupRules{
		MaxSessionLosses: 3, BackOff: protocol.BackOffExponentialAgain, BackOffMinMs: 1000, BackOffMaxMs: 1000,
	})
	sent := admin.sendBodies("jobs", "job")[0]
	for i, death := range []struct {
		endsAtOnce bool
		nextAfter  time.Duration
	}{{true, 0}, {false, willGrace}, {true, 3 * time.Second}, {true, 3 * time.Second}, {true, 3 * time.Second}, {true, 0}} {
		m := r.mortal(uint64(i + 1))
		if len(m.pop(popRequest(m.session, "jobs", 1)).Rows) != 1 {
			t.Fatalf("worker %d has not got the job", i)
		}
		m.die()
		r.tickFor(fewTicks)
		if r.lives(m.session) == death.endsAtOnce {
			t.Fatalf("the session of worker %d must end at once: %v", i, death.endsAtOnce)
		}
		r.tickFor(death.nextAfter)
	}
	r.restart()
	admin = r.greeted()
	var history []string
	for _, a := range slices.Backward(admin.attempts("g", "jobs", sent).Attempts) {
		history = append(history, a.Error)
	}
	const died = "its worker's process died"
	const diedAlone = died + " while running only this job"
	r.want(history, died, died+" just after the previous worker, so this loss is not counted", died, diedAlone, diedAlone, diedAlone)
	if len(admin.dead(protocol.ListDeadRequest{Group: "g", Max: 10})) != 1 {
		t.Error("a job that crashes every worker is not dead")
	}
}

func TestAWillNeedsTheLoginOfItsMainConnectionOnly(t *testing.T) {
	r := newRig(t, nil)
	r.greeted().addUser("root", "manage *")
	main := r.as("root")
	main.limitUser("root", protocol.UserLimit{Number: protocol.LimitConnections, Value: 1})
	main.ok(protocol.OpHello, 0, numberedHello(7, 1), nil)
	r.numbered(8, 1)
	carrier := r.greeted()
	for _, wrong := range []protocol.OpenWillRequest{{ClientID: 8, Connection: 1}, {ClientID: 7, Connection: 2}, {}} {
		carrier.wantRefusal(protocol.OpOpenWill, &wrong, protocol.Invalid, "no such connection")
	}
	right := &protocol.OpenWillRequest{ClientID: 7, Connection: 1}
	main.wantRefusal(protocol.OpOpenWill, right, protocol.Invalid, "of its own")
	carrier.ok(protocol.OpOpenWill, 0, right, nil)
	carrier.start(protocol.OpStats, 0, nil)
	if carrier.failed != protocol.BadFrame {
		t.Errorf("another request on a carrier: %s", carrier.failed)
	}
}

func TestWillsAreLimited(t *testing.T) {
	r := newRig(t, unverified)
	var m *mortal
	for client := range uint64(protocol.MaxWills) {
		m = &mortal{conn: r.numbered(client+1, 1), client: client + 1}
		m.openWill()
	}
	r.greeted().wantRefusal(protocol.OpOpenWill, &protocol.OpenWillRequest{ClientID: 1, Connection: 1}, protocol.LimitExceeded, "wills")
	m.carrier.close()
	m.openWill()
}

type crowdedConn struct{ *conn }

func (crowdedConn) IsCrowded() bool      { return true }
func (crowdedConn) MakeExpendable() bool { return false }

func TestACrowdedBrokerOffersNoWills(t *testing.T) {
	r := newRig(t, nil)
	c := crowdedConn{&conn{r: r, answers: map[uint64]answer{}}}
	r.loop.Open(c)
	r.loop.Frame(c, protocol.Header{Opcode: protocol.OpHello, RequestID: 1}, numberedHello(7, 1).Append(nil))
	var a protocol.HelloAnswer
	if err := a.Decode(c.wait(1).body); err != nil || a.Features&protocol.FeatureWills != 0 {
		t.Errorf("the features %b, %v", a.Features, err)
	}
}

func TestSessionsAreListedWithTheirHandOver(t *testing.T) {
	r := newRig(t, nil)
	r.mortal(1)
	r.mortal(2).carrier.close()
	c := r.greeted()
	c.beat(c.register("g", "with a grace").Session, time.Second)
	c.register("g", "plain")
	var a protocol.ListSessionsAnswer
	c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", Max: 10}, &a)
	const timeoutMs = 10_000
	var want []protocol.HandOver
	for _, ms := range []uint32{0, timeoutMs, 1000, timeoutMs} {
		want = append(want, protocol.HandOver{AfterCrashMs: ms, AfterFreezeMs: timeoutMs})
	}
	if !slices.Equal(a.HandOvers, want) {
		t.Errorf("got %v, want %v", a.HandOvers, want)
	}
}
