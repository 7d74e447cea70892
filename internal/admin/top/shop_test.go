package top

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// shop fakes a broker with some groups in trouble. Each second, 100 messages are sent and 80 are finished.
func shop(_ context.Context, q Question) (*Look, error) {
	s := uint64(time.Since(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Seconds())
	rows := []client.Backlog{
		{Topic: "invoices", Group: "archive", Paused: true, PauseLeft: time.Hour, Ready: 12, Open: 12, Delayed: 7, Oldest: 49 * time.Hour, Sent: 12},
		{Topic: "orders", Group: "billing", Ready: 1200, Leased: 3, Waiting: 5, Open: 1207, Dead: 17, Oldest: 252 * time.Second, Settled: 1000 + 80*s, Sent: 5000 + 100*s},
		{Topic: "orders", Group: "mail", Filtered: true, Ready: 3, Open: 3, Oldest: 40 * time.Millisecond, Settled: 100 * s, Sent: 5000 + 100*s},
	}
	rows[0].Holdups = client.Holdups{}.With(
		client.Holdup{Cause: "paused", Name: "a pause", Text: "no job starts until leasemq group resume archive"},
		client.Holdup{Cause: "no_consumers", Name: "no consumers", Text: "no worker is connected"},
	)
	look := &Look{Question: q, At: time.Now(), Stats: map[string]uint64{
		"epoch": 7, "messages_sent": 5000 + 100*s, "messages_popped": 9000 + 200*s, "messages_acked": 8000 + 180*s, "dead_letters_made": 17, "dead_letters": 17, "leases": 3,
		"delay_pending": 7, "sessions": 4, "disk_left": 48 << 30,
	}}
	look.FailedAttempts = map[string]client.FailedAttempts{"billing": {Total: 300 + 2*s}}
	if q.Group == "" {
		look.Backlog = rows
		look.Stalled = map[string]int{"billing": 1}
		look.Groups = []admin.GroupSummary{{Name: "archive"}, {Name: "billing", Sessions: 3}, {Name: "idle"}, {Name: "mail", Sessions: 1}}
		return look, nil
	}
	for _, x := range rows {
		if x.Group == q.Group {
			look.Backlog = append(look.Backlog, x)
		}
	}
	if q.Group != "billing" {
		if len(look.Backlog) == 0 {
			return nil, fmt.Errorf("LIST_BACKLOG: %w", client.ErrGroupNotFound)
		}
		return look, nil
	}
	look.Sessions = []*client.SessionStatus{
		{ID: 7687991459840000002, Group: "billing", ConsumerID: "worker-2", ClientInfo: "billing at shop-2, process 4711, leasemq-go v1.4.0", Age: 26 * time.Hour, Silent: 1200 * time.Millisecond, Leases: 1, Oldest: 41*time.Minute + 12*time.Second, Stalled: 41*time.Minute + 9*time.Second},
		{ID: 7687991459840000003, Group: "billing", ConsumerID: "worker-1", ClientInfo: "billing at shop-1, process 9921, leasemq-go v1.4.0", Age: 26 * time.Hour, Silent: 0, Leases: 2, Oldest: 3 * time.Second},
		{ID: 7687991459840000004, Group: "billing", ConsumerID: "worker\x1b[2J\n3", ClientInfo: "\x1b]0;title\x07", Age: time.Minute, Silent: 14 * time.Second},
	}
	id := func(n int) (id client.MessageID) {
		id, _ = client.ParseMessageID(fmt.Sprintf("6b2ce2d1-%016x", n))
		return id
	}
	if q.List == Leases {
		look.Leases = []*admin.Lease{
			{ID: id(1), Topic: "orders", Key: "order-4711", SessionID: 7687991459840000002, ConsumerID: "worker-2", ClientInfo: "billing at shop-2, process 4711, leasemq-go v1.4.0", Held: 41*time.Minute + 20*time.Second, Left: 78*time.Minute + 40*time.Second, Attempt: 2, Failures: 1, LastEnd: client.AttemptFailed, LastError: "no route to host: the payment provider at 10.0.0.7 did not answer within 30 s, and neither did its other address"},
			{ID: id(2), Topic: "orders", Key: "order\x1b[31m-1", ConsumerID: "worker-1", Held: 3 * time.Second, Left: 27 * time.Second, Attempt: 1, Progress: "page 3\x1b[H of 7", ProgressAge: time.Second, LastEnd: client.AttemptUnknown},
			{ID: id(3), Topic: "orders", Key: "order-2", ConsumerID: "worker-1", Held: 0, Left: 30 * time.Second, Attempt: 3, LastEnd: client.AttemptExpired},
		}
	}
	if q.List == Failures {
		look.Failed = 17
		look.Failures = []*summary.Kind{
			{Kind: "a73733bdbc2670d2", Count: 16, Newest: time.Date(1999, 12, 31, 23, 0, 0, 0, time.UTC), Error: "no such account: \x1b[2J4711"},
			{Kind: "expired", Count: 1, End: client.AttemptExpired},
		}
	}
	return look, nil
}
