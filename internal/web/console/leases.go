package console

import (
	"context"
	"net/url"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

type leaseRow struct {
	ID       string  `json:"id"`
	Topic    string  `json:"topic"`
	Tag      string  `json:"tag"`
	Key      string  `json:"key"`
	Consumer string  `json:"consumer"`
	Client   string  `json:"client" filter:"part"`
	Session  count   `json:"session" filter:"no"`
	Token    count   `json:"token" filter:"no"`
	HeldS    float64 `json:"held_s"`
	LeftS    float64 `json:"left_s"`
	Renewals int     `json:"renewals"`
	Attempt  int     `json:"attempt"`
	Error    string  `json:"error" filter:"part"`
	Progress string  `json:"progress" filter:"part"` // the consumer's latest progress report
	NotedS   float64 `json:"noted_s"`                // the age of that report
	Queue    int     `json:"queue"`
	Offset   count   `json:"offset"`
}

func leaseRowOf(x *admin.Lease) leaseRow {
	return leaseRow{
		x.ID.String(), x.Topic, x.Tag, x.Key, x.ConsumerID, x.ClientInfo, count(x.SessionID), count(x.Token), x.Held.Seconds(), x.Left.Seconds(),
		x.Renewals, x.Attempt, x.LastError, x.Progress, x.ProgressAge.Seconds(), x.Queue, count(x.Offset),
	}
}

func (r leaseRow) locate() (string, int, count, string) {
	return r.Topic, r.Queue, r.Offset, r.Consumer + "\n" + r.Error + "\n" + r.Progress
}

// leases lists the leases of a group, by default the oldest first.
func leases(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	total, err := plumbing.CountLeases(ctx, broker, group, "")
	if err != nil {
		return nil, err
	}
	var query admin.LeaseQuery
	if isPlain(q) {
		query = admin.LeaseQuery{Sort: admin.LeasesByHeld, Max: pageRows}
	}
	all := rowsOf(admin.Leases(ctx, broker, group, query), leaseRowOf)
	chosen, err := chooseJobs(ctx, broker, all, withOrder(q, "held", true))
	if isPlain(q) && chosen.Found == pageRows {
		chosen.Found = max(int(total), pageRows)
	}
	return map[string]any{"total": count(total), "list": chosen}, err
}

type sessionRow struct {
	Session  count   `json:"session" filter:"no"`
	Consumer string  `json:"consumer"`
	Client   string  `json:"client" filter:"part"`
	AgeS     float64 `json:"age_s"`
	SilentS  float64 `json:"silent_s"`
	Holds    int     `json:"holds"`
	OldestS  float64 `json:"oldest_s"`
	Done     count   `json:"done"`      // acks since the session began or the broker started
	StalledS float64 `json:"stalled_s"` // if stalled, the time without a finished job or progress

	AfterCrashS  float64 `json:"after_crash_s"` // see client.SessionStatus
	AfterFreezeS float64 `json:"after_freeze_s"`
}

// sessions lists the consumers of a group.
func sessions(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	rows, err := sessionsOf(ctx, broker, group)
	if err != nil {
		return nil, err
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}

func sessionsOf(ctx context.Context, broker *client.Client, group string) ([]sessionRow, error) {
	rows := []sessionRow{}
	for x, err := range broker.Sessions(ctx, group) {
		if err != nil {
			return nil, err
		}
		rows = append(rows, sessionRow{
			count(x.ID), x.ConsumerID, x.ClientInfo, x.Age.Seconds(), x.Silent.Seconds(), x.Leases, x.Oldest.Seconds(),
			count(x.Acked), x.Stalled.Seconds(), x.AfterCrash.Seconds(), x.AfterFreeze.Seconds(),
		})
	}
	return rows, nil
}
