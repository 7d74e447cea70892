package broker

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// usedUpBudget has 20 jobs of the key a, of which the first runs and has booked 100 units. It returns the id of the last.
func usedUpBudget(t *testing.T, groupUnits, keyUnits uint32) (d *demandRig, receipt []byte, last [16]byte) {
	d = newDemandRig(t, protocol.GroupRules{
		Budget: groupUnits, BudgetPerMs: minuteMs, KeyBudget: keyUnits, KeyBudgetPerMs: minuteMs,
	})
	sent := d.c.send("jobs", slices.Repeat([]codec.Message{{OrderKey: "a"}}, 20)...)
	d.commit()
	_, taken := d.c.take(d.session, 1)
	d.c.books(d.session, taken[0], "a", 100)
	d.c.wantStarted(d.session, 0)
	return d, taken[0], sent[19].MessageID
}

func TestAGroupAtItsBudgetAsksForOneHandlerAndReportsItsBookings(t *testing.T) {
	d, receipt, last := usedUpBudget(t, 100, 0)
	if cause := d.greeted().inspectJob(last).HoldupCause; cause != "budget" {
		t.Errorf("the last job is held up by %q", cause)
	}
	d.c.waitsToBook(d.session, receipt, "a", 1)
	var got GroupFigures
	d.e.EachGroup([]string{"g"}, func(f *GroupFigures) bool { got = *f; return true })
	if got.Budget != 100 || got.BudgetPerMs != minuteMs || got.Booked != 100 || got.WaitingBookings != 1 {
		t.Errorf("the metrics are %+v", got)
	}
	d.wantDemand("with one running job", 1)
	d.c.ack(d.session, receipt)
	d.wantDemand("without running jobs", 1)
}

func TestAKeyAtItsBudgetIsNamedAsTheReason(t *testing.T) {
	d, receipt, last := usedUpBudget(t, 0, 100)
	d.c.ack(d.session, receipt)
	d.wantDemand("without running jobs", 1)
	c := d.greeted()
	if cause := c.inspectJob(last).HoldupCause; cause != "key_budget" {
		t.Errorf("the last job is held up by %q", cause)
	}
	for conn, want := range map[*conn]protocol.BlockCause{c: protocol.BlockedByBudget, d.dial(): protocol.BlockedByRate} {
		var a protocol.ListBlockedKeysAnswer
		conn.ok(protocol.OpListBlockedKeys, 0, &protocol.ListBlockedKeysRequest{Max: 1, Group: "g"}, &a)
		if len(a.Rows) != 1 || a.Rows[0].Cause != want {
			t.Errorf("the blocked keys are %+v, want the cause %d", a.Rows, want)
		}
	}
	var keys protocol.ListKeysAnswer
	c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
	if x := keys.Overrides; len(x) != 1 || x[0].Budget != 100 || x[0].Booked != 100 || x[0].OwnBudget {
		t.Errorf("the keys have %+v", x)
	}
}

func TestAClientThatKnowsNoBudgetsKeepsThatOfAKey(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.budgeted(0, 0)
	c.changeKey(protocol.ChangeLimitsRequest{SetBudget: true, Budget: 100, BudgetPeriodMs: minuteMs})
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: 5, Group: "g", Key: "a"}, nil)
	var keys protocol.ListKeysAnswer
	r.greeted().ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
	if x := keys.Overrides; len(x) != 1 || x[0].Budget != 100 || x[0].PauseMs == 0 || keys.Rows[0].PerSecond != 5 {
		t.Errorf("the keys are %+v", keys)
	}
}
