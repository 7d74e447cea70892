package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// budgetRecovery is the time after which no booking counts against a budget per minute.
const budgetRecovery = 62 * time.Second

// book sends one BOOK.
func (c *conn) book(session uint64, receipt []byte, key string, units uint32) (a protocol.BookAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpBook, 0, &protocol.BookRequest{Session: session, Units: units, Key: key, Receipt: receipt}, &a)
	return a
}

func (c *conn) books(session uint64, receipt []byte, key string, units uint32) (atMs uint64) {
	c.r.t.Helper()
	a := c.book(session, receipt, key, units)
	if a.RetryMs != 0 {
		c.r.t.Fatalf("a booking of %d units of the key %q waits", units, key)
	}
	return a.AtMs
}

func (c *conn) waitsToBook(session uint64, receipt []byte, key string, units uint32) {
	c.r.t.Helper()
	if c.book(session, receipt, key, units).RetryMs == 0 {
		c.r.t.Fatalf("a booking of %d units of the key %q was granted", units, key)
	}
}

func (c *conn) correct(key string, atMs uint64, booked, used uint32) {
	c.r.t.Helper()
	c.ok(protocol.OpCorrectBooking, 0, &protocol.CorrectBookingRequest{
		AtMs: atMs, Booked: booked, Used: used, Group: "g", Key: key,
	}, nil)
}

// budgeted returns a session of a group with long leases, and with these budgets per minute.
func (r *rig) budgeted(groupUnits, keyUnits uint32) (*conn, uint64) {
	return r.keyed(protocol.GroupRules{
		Budget: groupUnits, BudgetPerMs: minuteMs, KeyBudget: keyUnits, KeyBudgetPerMs: minuteMs,
		InvisibleMs: 600_000, SessionTimeoutMs: 300_000,
	})
}

// writeBookings leaves a booking and the window of a burst, for a mixed directory.
func (r *rig) writeBookings(name string) {
	c := r.greeted()
	c.createGroup(name, protocol.GroupRules{Budget: 100, BudgetPerMs: minuteMs, MaxRate: 9, Burst: 3})
	c.addTopic(name, 1, 1)
	s := c.register(name, "booker").Session
	c.books(s, receipts(new(c.pop(popRequest(s, name, 1))))[0], "", 10)
}

func TestBudgetsHoldThroughRestarts(t *testing.T) {
	for name, units := range map[string][2]uint32{"group": {100, 0}, "key": {0, 100}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.budgeted(units[0], units[1])
			c.sendKeys("a", "a", "a")
			_, held := c.take(s, 2)
			c.correct("a", c.books(s, held[0], "a", 100), 100, 70)
			r.again(func(string) {
				c = r.dial()
				c.waitsToBook(s, held[1], "a", 31)
				c.wantStarted(s, 0)
			})
			c.books(s, held[1], "a", 30)
			c.wantStarted(s, 0)
			r.advance(time.Minute)
			waiting := c.waitingPop(s, "jobs")
			r.advance(budgetRecovery - time.Minute)
			c.gets(waiting, "a2")
		})
	}
}

func TestATenantAtItsBudgetLeavesTheHandlersToOthers(t *testing.T) {
	const handlers = 16
	r := newRig(t, nil)
	c, s := r.budgeted(0, 100)
	c.sendKeys(slices.Repeat([]string{"large"}, 3*handlers)...)
	_, held := c.take(s, 1)
	c.books(s, held[0], "large", 40)
	c.ack(s, held...)
	for _, want := range []int{1, 2, 2} { // 20 units stay unused, because they cover no job
		if _, held = c.take(s, handlers); len(held) != want {
			t.Fatalf("%d jobs of the large tenant have started, want %d", len(held), want)
		}
		for _, receipt := range held {
			c.books(s, receipt, "large", 40)
		}
		c.ack(s, held...)
		c.sendKeys("small")
		c.ack(s, c.takes(s, handlers, "small0")...)
		r.advance(budgetRecovery)
	}
}

func TestTheEndOfALeaseEndsTheWaitOfItsBooking(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.budgeted(100, 0)
	c.sendKeys("a", "b", "c")
	_, held := c.take(s, 2)
	c.books(s, held[0], "a", 20)
	c.waitsToBook(s, held[1], "b", 90)
	waiting := c.waitingPop(s, "jobs")
	c.ack(s, held[1])
	c.gets(waiting, "c2")
	late := &protocol.BookRequest{Session: s, Units: 1, Key: "b", Receipt: held[1]}
	if status, _ := c.refusal(protocol.OpBook, late); status == protocol.OK {
		t.Error("a job that is done has booked")
	}
}

func TestAJobThatHasGivenUpStartsAgainWhenItsBookingIsCovered(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.budgeted(100, 0)
	c.sendKeys("a", "b")
	_, held := c.take(s, 2)
	c.books(s, held[0], "a", 20)
	c.waitsToBook(s, held[1], "b", 90)
	c.ok(protocol.OpBook, 0, &protocol.BookRequest{Session: s, Units: 90, Withdraw: true, Key: "b", Receipt: held[1]}, nil)
	c.change(s, protocol.ChangeEntry{Receipt: held[1], Ordinal: 1, Cause: protocol.CauseUnseen})
	c.wantStarted(s, 0)
	r.advance(budgetRecovery)
	c.books(s, c.takes(s, 1, "b1")[0], "b", 90)
}

func TestABookingAboveAWholeBudgetFailsAndOneWithoutABudgetSucceeds(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.budgeted(0, 100)
	c.sendKeys("a", "")
	_, held := c.take(s, 2)
	large := &protocol.BookRequest{Session: s, Units: 101, Key: "a", Receipt: held[0]}
	c.wantRefusal(protocol.OpBook, large, protocol.LimitExceeded, "order key, which is 100/m")
	c.books(s, held[1], "", 1000)
	c.changeKey(protocol.ChangeLimitsRequest{SetBudget: true, Budget: 200, BudgetPeriodMs: minuteMs})
	c.books(s, held[0], "a", 101)
	r.again(func(string) {
		c = r.dial()
		c.waitsToBook(s, held[0], "a", 100)
	})
	c.changeKey(protocol.ChangeLimitsRequest{SetBudget: true, Budget: protocol.UnlimitedUnits})
	c.books(s, held[0], "a", 1000)
}

func TestRaisingOrRemovingABudgetStartsItsJobs(t *testing.T) {
	for name, update := range map[string]protocol.GroupRules{
		"raised":  {Budget: 200, KeyBudget: 200},
		"removed": {Budget: protocol.UnlimitedUnits, KeyBudget: protocol.UnlimitedUnits},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.budgeted(100, 100)
			c.sendKeys("a", "a")
			c.books(s, c.takes(s, 1, "a0")[0], "a", 100)
			waiting := c.waitingPop(s, "jobs")
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: update}, nil)
			r.advance(time.Millisecond)
			c.gets(waiting, "a1")
		})
	}
}

func TestAKeyIsForgottenWhenItsRateAndItsBudgetHaveRecovered(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{
		KeyBudget: 100, KeyBudgetPerMs: minuteMs, MaxKeyRate: 5, KeyRatePerMs: minuteMs, KeyBurst: 2,
		SessionTimeoutMs: 300_000,
	})
	run := func(key string) {
		c.sendKeys(key)
		_, held := c.take(s, 1)
		c.books(s, held[0], key, 10)
		c.ack(s, held...)
	}
	memory := func() (n int) {
		r.e.node.Hold(func(tx *journal.Tx) {
			keys := tx.State.Leases.Keys
			n = keys.Bookings.Bytes() + keys.WindowBytes() + keys.IdleKeys()
		})
		return n
	}
	run("first")
	ofOneKey := memory()
	for key := range 20 {
		run(string(rune('a' + key)))
	}
	if memory() <= 10*ofOneKey {
		t.Fatalf("21 keys take %d bytes, and one takes %d", memory(), ofOneKey)
	}
	r.advance(budgetRecovery)
	run("last")
	if memory() != ofOneKey {
		t.Errorf("%d bytes remain, want the %d of one key", memory(), ofOneKey)
	}
}

func TestABookingThatAFullDiskRefusesUsesNoUnits(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{unsyncedFS{mmaplog.OS}}, segment)
	c, s := r.budgeted(100, 0)
	c.sendKeys("a", "a")
	_, held := c.take(s, 2)
	free := disk.free.Swap(segment / 16)
	r.clean()
	whole := &protocol.BookRequest{Session: s, Units: 100, Key: "a", Receipt: held[0]}
	if status, _ := c.refusal(protocol.OpBook, whole); status != protocol.StoreFull {
		t.Fatalf("a booking on a full disk: %s", status)
	}
	disk.free.Store(free)
	r.clean()
	c.books(s, held[0], "a", 100)
	c.waitsToBook(s, held[1], "a", 1)
}

func TestTheRequestOfVersion012KeepsTheBudgetOfAKeyUnlessItDeletes(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.budgeted(0, 0)
	c.changeKey(protocol.ChangeLimitsRequest{SetBudget: true, Budget: 100, BudgetPeriodMs: minuteMs})
	c.sendKeys("a")
	_, held := c.take(s, 1)
	c.pauseKey("a", true)
	large := &protocol.BookRequest{Session: s, Units: 101, Key: "a", Receipt: held[0]}
	c.wantRefusal(protocol.OpBook, large, protocol.LimitExceeded, "100/m")
	c.pauseKey("a", false)
	c.books(s, held[0], "a", 101)
}
