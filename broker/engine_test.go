package broker

import (
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestSendPopAckAcrossRestart(t *testing.T) {
	// Given three messages of which two are leased and one of these is acked,
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	c.sendBodies("jobs", "a", "b", "c")
	p := c.pop(popRequest(s.Session, "jobs", 2))
	if len(p.Rows) != 2 || c.bodyOf(&p, 0) != "a" || c.bodyOf(&p, 1) != "b" {
		t.Fatalf("popped %d rows", len(p.Rows))
	}
	got := receipts(&p)
	if res := c.ack(s.Session, got[0]); res[0].Status != protocol.OK {
		t.Fatalf("ack: %v", res)
	}
	// when the broker is killed and started again,
	r.restart()
	c = r.dial()
	// then the leased one can still be acked by its holder, the acked one again,
	if res := c.ack(s.Session, got...); res[0].Status != protocol.OK || res[1].Status != protocol.OK {
		t.Fatalf("ack after the restart: %v", res)
	}
	// and only the third is there to be popped.
	p = c.pop(popRequest(s.Session, "jobs", 10))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "c" {
		t.Fatalf("popped %d rows after the restart", len(p.Rows))
	}
}

func TestLeaseExpiresAndIsGrantedAgain(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	c.sendBodies("jobs", "a")
	req := popRequest(s.Session, "jobs", 1)
	req.InvisibleMs = 2000
	p := c.pop(req)
	old := receipts(&p)
	beat := func() {
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session}, nil)
	}
	r.advance(1900 * time.Millisecond)
	beat()
	if p := c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) != 0 {
		t.Fatal("granted before the lease was over")
	}
	r.advance(1200 * time.Millisecond) // the lease is over, and the wait behind it
	p = c.pop(popRequest(s.Session, "jobs", 1))
	if len(p.Rows) != 1 || p.Rows[0].Attempt != 2 || p.Rows[0].Expiries != 1 || p.Rows[0].Token <= 0 {
		t.Fatalf("rows %+v", p.Rows)
	}
	if res := c.ack(s.Session, old[0]); res[0].Status != protocol.Stale || res[0].Reason != protocol.ReasonRegranted || res[0].Token != p.Rows[0].Token {
		t.Fatalf("ack of the former holder: %+v", res)
	}
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK {
		t.Fatalf("ack of the holder: %+v", res)
	}
	if res := c.ack(s.Session, old[0]); res[0].Status != protocol.AlreadySettled {
		t.Fatalf("ack of the former holder after the settling: %+v", res)
	}
}

func TestParkedPopIsServed(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	req := popRequest(s.Session, "jobs", 10)
	req.AwaitMs = 60_000
	id := c.start(protocol.OpPop, protocol.FlagCreate, req)
	r.commit()
	if _, ok := c.peekAnswer(id); ok {
		t.Fatal("answered with nothing there")
	}
	c.sendBodies("jobs", "a")
	p := c.popped(c.wait(id))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "a" {
		t.Fatalf("%d rows", len(p.Rows))
	}
	// One that nothing comes for is answered EMPTY when its time is over.
	req.AwaitMs = 1000
	id = c.start(protocol.OpPop, 0, req)
	r.advance(900 * time.Millisecond)
	if _, ok := c.peekAnswer(id); ok {
		t.Fatal("answered before its time")
	}
	r.advance(200 * time.Millisecond)
	if a := c.wait(id); a.Status != protocol.Empty {
		t.Fatalf("status %s", a.Status)
	}
}

func TestSilentSessionLosesItsLeases(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	a, b := c.register("g", "a"), c.register("g", "b")
	c.sendBodies("jobs", "x")
	req := popRequest(a.Session, "jobs", 1)
	req.InvisibleMs = protocol.MaxInvisibleMs
	p := c.pop(req)
	if len(p.Rows) != 1 {
		t.Fatal("nothing popped")
	}
	wait := popRequest(b.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	id := c.start(protocol.OpPop, 0, wait)
	for range 13 {
		r.advance(time.Second)
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: b.Session}, nil)
	}
	q := c.popped(c.wait(id))
	if len(q.Rows) != 1 || q.Rows[0].SessionLosses != 1 || q.Rows[0].Token <= p.Rows[0].Token {
		t.Fatalf("rows %+v", q.Rows)
	}
	if a := c.call(protocol.OpAck, 0, &protocol.AckRequest{Session: a.Session, Entries: []protocol.AckEntry{{Receipt: p.Rows[0].Receipt}}}); a.Status != protocol.SessionNotFound {
		t.Fatalf("ack by the lost session: %s", a.Status)
	}
}

// However many pops of a connection wait: one that can be served is.
func TestPopBesideManyThatWait(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("full", "x")
	c.parkAll("empty")
	s := c.register("g", "last")
	if a := c.wait(c.parkPop(s.Session, "empty")); a.Status != protocol.LimitExceeded {
		t.Errorf("one more that waits: %s", a.Status)
	}
	req := popRequest(s.Session, "full", 1)
	req.AwaitMs = 60_000
	if p := c.pop(req); len(p.Rows) != 1 {
		t.Errorf("%d messages", len(p.Rows))
	}
	if a := c.call(protocol.OpPop, 0, popRequest(s.Session, "full", 1)); a.Status != protocol.Empty {
		t.Errorf("one that does not wait: %s", a.Status)
	}
}

// A field that is missing on either side, or that forNode does not copy, would be ignored silently.
func TestOptionsReachTheNode(t *testing.T) {
	checkCopiesEveryField(t, Options.forNode)
	checkCopiesEveryField(t, Adjustable.forNode)
}

// checkCopiesEveryField sets each field of From alone, and expects the field of that name, and no other, in To.
func checkCopiesEveryField[From, To any](t *testing.T, convert func(From) To) {
	from, to := reflect.TypeFor[From](), reflect.TypeFor[To]()
	if from.NumField() != to.NumField() {
		t.Errorf("%v has %d fields, but %v has %d", from, from.NumField(), to, to.NumField())
	}
	for i := range from.NumField() {
		var in From
		setNonzero(t, reflect.ValueOf(&in).Elem().Field(i))
		name, out := from.Field(i).Name, reflect.ValueOf(convert(in))
		var set []string
		for j := range to.NumField() {
			if !out.Field(j).IsZero() {
				set = append(set, to.Field(j).Name)
			}
		}
		if len(set) != 1 || set[0] != name {
			t.Errorf("%v.%s sets the fields %v of %v", from, name, set, to)
		}
	}
}

func setNonzero(t *testing.T, v reflect.Value) {
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
	case reflect.String:
		v.SetString("x")
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	case reflect.Func:
		v.Set(reflect.MakeFunc(v.Type(), nil))
	case reflect.Struct:
		setNonzero(t, v.Field(0))
	case reflect.Interface:
		for _, x := range []any{&testClock{}, mmaplog.OS, struct{ quorum.Quorum }{}} {
			if reflect.TypeOf(x).Implements(v.Type()) {
				v.Set(reflect.ValueOf(x))
				return
			}
		}
		t.Fatalf("the test has no value of type %v", v.Type())
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

// TestLimitsChangeWhileTheBrokerRuns: a pop that a limit held back is served when the limit is raised, and a lower one
// refuses what is new and takes nothing away.
func TestLimitsChangeWhileTheBrokerRuns(t *testing.T) {
	r, _ := limitedRig(t, Limits{Unsettled: 4})
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	for range 8 {
		c.sendBodies("jobs", "x")
	}
	r.commit()
	s := c.register("g", "worker").Session
	for c.call(protocol.OpPop, 0, popRequest(s, "jobs", 1)).Status == protocol.OK {
	}
	wait := popRequest(s, "jobs", 1)
	wait.AwaitMs = 300_000
	parked := c.start(protocol.OpPop, 0, wait)
	if a, served := c.peekAnswer(parked); served {
		t.Fatalf("the pop does not wait: %s", a.Status)
	}
	r.e.Adjust(Adjustable{Limits: Limits{Unsettled: 8, Topics: 1}})
	r.commit()
	if a, served := c.peekAnswer(parked); !served || a.Status != protocol.OK {
		t.Errorf("with a higher limit the pop is served: %t, %s", served, a.Status)
	}
	if got := r.e.Limits(); got.Unsettled != 8 || got.Topics != 1 || got.Groups != 10_000 {
		t.Errorf("in force are %+v", got)
	}
	if a := c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}); a.Status != protocol.LimitExceeded {
		t.Errorf("a topic above the lower limit: %s", a.Status)
	}
	c.sendBodies("jobs", "what is there stays")
}

func TestRetentionChangesWhileTheBrokerRuns(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	r.fill(r.dial(), "old", 4)
	r.cover()
	r.pass(time.Hour)
	if r.e.Log().First() != mmaplog.FirstPosition {
		t.Fatal("it was removed within the retention time")
	}
	r.e.Adjust(Adjustable{Retention: Retention{Age: time.Minute}})
	r.pass(time.Second) // less than until it would be looked at again
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Error("a shorter retention time removes nothing")
	}
}

func TestWatermarkChangesWhileTheBrokerRuns(t *testing.T) {
	const segment = 1 << 20
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 200*segment, 1000*segment)
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Watermark, o.SegmentBytes = disk, 90, segment })
	c := r.dial()
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}}
	for _, x := range []struct {
		watermark int
		want      protocol.Status
	}{{90, protocol.OK}, {70, protocol.StoreFull}, {NoWatermark, protocol.OK}} {
		r.e.Adjust(Adjustable{Watermark: x.watermark})
		r.clean()
		if a := c.call(protocol.OpSend, protocol.FlagCreate, send); a.Status != x.want {
			t.Errorf("a disk that is 80 %% full, watermark %d: %s, want %s", x.watermark, a.Status, x.want)
		}
	}
}

// TestAdjustUnderLoad is for the race detector.
func TestAdjustUnderLoad(t *testing.T) {
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 900<<30, 1000<<30) // the machine's may be full
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Internal.Manual, o.Clock = disk, 64<<10, false, nil })
	c := r.dial()
	var changes sync.WaitGroup
	changes.Go(func() {
		for i := range 200 {
			r.e.Adjust(Adjustable{
				Limits: Limits{Unsettled: 1000 + i, Sequences: 10_000 + i}, Watermark: 80 + i%10, SnapshotBytes: int64(64<<10 + i),
				Retention: Retention{Age: time.Duration(i+1) * time.Millisecond, Bytes: int64(i)},
			})
		}
	})
	s := c.register("g", "worker").Session
	for range 200 {
		c.sendBodies("jobs", "x")
		p := c.pop(popRequest(s, "jobs", 10))
		if len(p.Rows) > 0 {
			c.ack(s, receipts(&p)...)
		}
		c.call(protocol.OpStats, 0, nil)
	}
	changes.Wait()
	if got := r.e.Limits().Unsettled; got != 1199 {
		t.Errorf("the last limit is not in force: %d", got)
	}
}
