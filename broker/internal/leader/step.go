package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/steps"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects package steps with leases: it checks the receipts of their requests, and flags deliveries.

// readStep reads a STEP, without the lock.
func (ls *leases) readStep(o *Request, b []byte) error {
	r, err := ls.steps.Read(b, o.Features)
	if err != nil {
		return err
	}
	o.Args = r
	o.Client.Touch(r.Session)
	o.addTicket(&ls.Key, r.Receipt)
	return nil
}

// step decides a STEP. Only the current holder of a job can change its steps.
func (ls *leases) step(o *Request) {
	r := o.Args.(*steps.Request)
	s, ok := ls.checkHolder(o, r.Session)
	if !ok {
		return
	}
	ls.stalls.MarkProgress(s.Slot, ls.NowMs())
	wasSuspect := ls.State.Leases.RunsAlone(s.Slot)
	held := &o.tickets[0].receipt
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	ls.steps.Change(&o.Request, r, held, steps.BackOff{Rules: g.Rules.Of(held.Token), Rand: ls.rnd})
	if wasSuspect { // a new step resets the job's session losses
		ls.waiting.WakeSession(s.Slot)
	}
}

// checkHolder returns a session, or refuses the request unless the session holds the lease of its ticket.
func (ls *leases) checkHolder(o *Request, session uint64) (heartbeat.Session, bool) {
	s, ok := ls.LiveSession(&o.Request, session)
	if !ok {
		return s, false
	}
	t := &o.tickets[0]
	res, refused := ls.checkTicket(t, &s)
	if !refused {
		v := ls.State.Leases.CheckHeld(&t.receipt)
		res, refused = ls.settleResult(&v), !v.Apply
	}
	if refused {
		steps.RefuseLease(&o.Request, res.Status, res.Reason)
	}
	return s, !refused
}

// readReportRunning reads a REPORT_RUNNING, without the lock.
func (ls *leases) readReportRunning(o *Request, b []byte) error {
	r, err := request.Decode[protocol.ReportRunningRequest](&o.Request, b)
	if err != nil {
		return err
	}
	o.Client.Touch(r.Session)
	o.addTicket(&ls.Key, r.Receipt)
	return r.Validate()
}

func (ls *leases) reportRunning(o *Request) {
	r := o.Args.(*protocol.ReportRunningRequest)
	if _, ok := ls.checkHolder(o, r.Session); ok {
		ls.steps.ReportRunning(&o.Request, r, &o.tickets[0].receipt)
	}
}

// flagSteps sets the step flags in the rows of a pop's answer, if its client knows them.
func (ps *pops) flagSteps(w *Pop) {
	if w.conn.Features&protocol.FeatureSteps == 0 {
		return
	}
	flags, forAll := ps.steps.CommonFlags(w.subID)
	flags = steps.FlagsForClient(flags, w.conn.Features)
	for i := range w.result.Rows {
		row := &w.result.Rows[i]
		if row.Steps = flags; !forAll {
			job := codec.JobPlace{Sub: w.subID, Queue: row.Queue, Offset: row.Offset}
			row.Steps = steps.FlagsForClient(ps.steps.Flags(job, w.topic), w.conn.Features)
		}
	}
}
