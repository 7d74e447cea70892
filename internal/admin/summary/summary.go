// Package summary turns the answers of a broker into the totals, state names and explanations that the command line,
// top and the console show, so that all three agree.
package summary

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
)

// ByGroup sums the backlog of each group over its topics. Oldest is the maximum over those topics. Topics that no group
// reads are left out.
func ByGroup(rows []client.Backlog) map[string]*client.Backlog {
	sums := map[string]*client.Backlog{}
	for i := range rows {
		x := &rows[i]
		if x.Group == "" {
			continue
		}
		sum := sums[x.Group]
		if sum == nil {
			sum = &client.Backlog{Group: x.Group}
			sums[x.Group] = sum
		}
		sum.Ready += x.Ready
		sum.Leased += x.Leased
		sum.Waiting += x.Waiting
		sum.Suspended += x.Suspended
		sum.Open += x.Open
		sum.Delayed += x.Delayed
		sum.Dead += x.Dead
		sum.Sent += x.Sent
		sum.Settled += x.Settled
		sum.ForKeys += x.ForKeys
		sum.HeldKeys += x.HeldKeys
		sum.Suspects += x.Suspects
		sum.Isolated = max(sum.Isolated, x.Isolated)
		sum.AtRate, sum.AtMaxInFlight = sum.AtRate || x.AtRate, sum.AtMaxInFlight || x.AtMaxInFlight
		sum.AtMemoryLimit = sum.AtMemoryLimit || x.AtMemoryLimit
		sum.AtDiskLimit = sum.AtDiskLimit || x.AtDiskLimit
		sum.Holdups = sum.Holdups.With(x.Holdups.All()...)
		sum.Oldest = max(sum.Oldest, x.Oldest)
		sum.Filtered = sum.Filtered || x.Filtered
		// These fields are the same for every topic of the group.
		sum.Paused, sum.PauseLeft, sum.Assigned = x.Paused, x.PauseLeft, x.Assigned
	}
	return sums
}

// Retrying returns how many messages wait for their next attempt after a failure, an expiry or a postponement.
func Retrying(x *client.Backlog) uint64 {
	return x.Open - min(x.Open, x.Ready+x.Leased+x.ForKeys+x.Suspended)
}

// Kind summarizes the dead letters or retrying jobs of one task whose errors have the same fingerprint.
type Kind struct {
	Kind client.ErrorKind
	Tag  string // the task
	// AnyTag means that more than maxTagsOfKind tags have this error, and that the entry covers them all.
	AnyTag bool
	Count  uint64
	Oldest time.Time // when the earliest of their last attempts ended; zero if that is unknown
	Newest time.Time // when the latest of their attempts ended; zero if that is unknown
	Error  string    // the error of that attempt; may be empty
	End    client.AttemptEnd

	// FirstIn and LastIn are how long the first and the last retrying job still wait. They are 0 for dead letters.
	FirstIn, LastIn time.Duration
}

// maxTagsOfKind keeps a list short if senders use tags for something other than tasks, such as ids.
const maxTagsOfKind = 50

// Task returns the name that people see for the task of a kind. It is empty if the jobs have no tag.
func (k *Kind) Task() string {
	if k.AnyTag {
		return "(many)"
	}
	return k.Tag
}

func (k *Kind) add(x *Kind) {
	if k.Count == 0 {
		k.FirstIn, k.Oldest = x.FirstIn, x.Oldest
	}
	if k.Count == 0 || x.Newest.After(k.Newest) {
		k.Newest, k.Error, k.End = x.Newest, x.Error, x.End
	}
	if !x.Oldest.IsZero() && (k.Oldest.IsZero() || x.Oldest.Before(k.Oldest)) {
		k.Oldest = x.Oldest
	}
	k.Count, k.FirstIn, k.LastIn = k.Count+x.Count, min(k.FirstIn, x.FirstIn), max(k.LastIn, x.LastIn)
}

// Kinds groups jobs by their task and the fingerprint of their error, the most frequent kind first. It reads until enough
// returns true, or to the end if enough is nil. looked is the number of jobs read. Only the first most kinds are returned,
// so looked may exceed the sum of their counts.
func Kinds(letters iter.Seq2[*Job, error], most int, enough func() bool) (kinds []*Kind, looked uint64, err error) {
	found, n := map[client.ErrorKind][]*Kind{}, 0
	for x, err := range letters {
		if err != nil {
			return nil, looked, err
		}
		list := found[x.Kind]
		i := slices.IndexFunc(list, func(k *Kind) bool { return k.AnyTag || k.Tag == x.Tag })
		switch {
		case i >= 0:
		case len(list) == maxTagsOfKind:
			all := &Kind{Kind: x.Kind, AnyTag: true}
			for _, k := range list {
				all.add(k)
			}
			found[x.Kind], i, n = []*Kind{all}, 0, n-len(list)+1
		case n < most:
			found[x.Kind], i, n = append(list, &Kind{Kind: x.Kind, Tag: x.Tag}), len(list), n+1
		}
		if i >= 0 {
			found[x.Kind][i].add(&Kind{
				Count: 1, Oldest: x.DiedAt, Newest: x.DiedAt, Error: x.Error, End: x.End, FirstIn: x.NextIn, LastIn: x.NextIn,
			})
		}
		if looked++; enough != nil && enough() {
			break
		}
	}
	for _, list := range found {
		kinds = append(kinds, list...)
	}
	slices.SortFunc(kinds, func(a, b *Kind) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Tag, b.Tag))
	})
	return kinds, looked, nil
}
