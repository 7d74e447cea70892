package query

import (
	"time"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/protocol"
)

// listActions answers with a page of the action log, which a worker reads.
func (qs *Queries) listActions(o *request.Request, r *protocol.ListActionsRequest) {
	f := actionlog.Filter{Topic: r.Topic, Group: r.Group}
	if r.WithinMs > 0 {
		f.Since = qs.Clock.Wall().Add(-time.Duration(min(r.WithinMs, 1<<42)) * time.Millisecond)
	}
	from, most := r.From, int(r.Max)
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		p, err := qs.Actions.Page(f, from, most)
		if err != nil {
			return nil, err
		}
		a := &protocol.ListActionsAnswer{Next: p.Next, Damaged: uint32(p.Damaged), Rows: make([]protocol.LoggedAction, len(p.Entries))}
		for i := range p.Entries {
			x := &p.Entries[i]
			a.Rows[i] = protocol.LoggedAction{
				AtMs: uint64(max(x.Time.UnixMilli(), 0)), ForMs: uint64(max(x.ForMs, 0)), Messages: x.Messages, Session: x.Session, Requests: x.Requests,
				Status: statusNamed(x.Result), Action: x.Action, Topic: x.Topic, Group: x.Group, ConsumerID: x.Consumer, Names: x.Names, Details: x.Details,
				Error: x.Error, ClientInfo: x.Client, Address: x.Address, User: x.User,
			}
		}
		return a, nil
	})
}

// statusNamed converts the result of an action log entry to a status.
func statusNamed(result string) protocol.Status {
	if result == actionlog.Done {
		return protocol.OK
	}
	for _, s := range protocol.Statuses() {
		if s.String() == result {
			return s
		}
	}
	return protocol.Internal
}
