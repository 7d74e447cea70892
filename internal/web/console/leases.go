package console

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"net/url"
	"reflect"
	"slices"
	"time"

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

// leases lists the leases of a group, oldest first.
func leases(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	f, err := readFilter(q.Get("q"), reflect.TypeFor[leaseRow]())
	if err != nil {
		return nil, err
	}
	total, err := plumbing.CountLeases(ctx, broker, group, "")
	if err != nil {
		return nil, err
	}
	query := admin.LeaseQuery{Sort: admin.LeasesByHeld, Max: pageRows}
	if len(f.terms) > 0 {
		query = admin.LeaseQuery{}
	}
	began := time.Now()
	rows, found, whole, err := longestHeld(admin.Leases(ctx, broker, group, query), &f, func() bool { return time.Since(began) > lookTime })
	if err != nil {
		return nil, err
	}
	if len(f.terms) == 0 {
		found = int(total)
	}
	chosen, err := choose(rows, url.Values{"sort": q["sort"], "down": q["down"]})
	chosen.Found = found
	if found == 0 && total > 0 && whole && q.Get("by") != byRow {
		chosen, err = searchLeases(ctx, broker, group, q)
	}
	return map[string]any{"total": count(total), "whole": whole, "list": chosen}, err
}

// maxSearchedLeases is for how many leases a filter reads the messages.
const maxSearchedLeases = 5000

func searchLeases(ctx context.Context, broker *client.Client, group string, q url.Values) (list[leaseRow], error) {
	var rows []leaseRow
	for x, err := range admin.Leases(ctx, broker, group, admin.LeaseQuery{}) {
		if err != nil {
			return list[leaseRow]{}, err
		}
		if rows = append(rows, leaseRowOf(x)); len(rows) > maxSearchedLeases {
			break
		}
	}
	slices.SortStableFunc(rows, func(a, b leaseRow) int { return cmp.Compare(b.HeldS, a.HeldS) })
	chosen, err := searchJobs(ctx, broker, rows, q)
	chosen.Partial = chosen.Partial || chosen.By == bySearch && len(rows) > maxSearchedLeases
	return chosen, err
}

// longestHeld returns the pageRows oldest leases that match f, and the total number of matches. It stops early, with
// whole set to false, once enough returns true.
func longestHeld(all iter.Seq2[*admin.Lease, error], f *filter, enough func() bool) (rows []leaseRow, found int, whole bool, err error) {
	cut := func() {
		slices.SortStableFunc(rows, func(a, b leaseRow) int { return cmp.Compare(b.HeldS, a.HeldS) })
		rows = rows[:min(len(rows), pageRows)]
	}
	whole = true
	for x, err := range all {
		if errors.Is(err, client.ErrTopicNotFound) {
			break
		}
		if err != nil {
			return nil, 0, false, err
		}
		row := leaseRowOf(x)
		if f.fits(reflect.ValueOf(&row).Elem()) {
			if found, rows = found+1, append(rows, row); len(rows) >= 4*pageRows {
				cut()
			}
		}
		if enough() {
			whole = false
			break
		}
	}
	cut()
	return rows, found, whole, nil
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
