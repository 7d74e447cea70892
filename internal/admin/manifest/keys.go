package manifest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// This file handles the section "keys" of a group, which has the limits of single order keys.

// orderKey has the limits that the file names for one order key. The others are zero.
type orderKey struct {
	entry
	limit client.KeyLimit
}

// groupsLimit appears only in a plan, for a limit that a key does not have of its own.
const groupsLimit = "the group's"

func (p *parser) readOrderKeys(n node) (list []orderKey) {
	for _, child := range p.mapping(n) {
		k := orderKey{entry: entry{child.Key, child.Line}}
		if k.name == "" || len(k.name) > protocol.MaxFieldBytes {
			p.add(k.line, "an order key must have 1 to %d bytes", protocol.MaxFieldBytes)
		}
		p.readKeys(child, keys{
			"running": p.scalar(func(text string) error {
				running, err := parseKeyCount(text, int64(protocol.UnlimitedPerKey-1))
				k.limit.Running = &running
				return err
			}),
			"rate": p.scalar(func(text string) (err error) {
				k.limit.Rate, k.limit.RatePer, err = parseKeyRate(text, protocol.MaxKeyRate)
				return err
			}),
			"budget": p.scalar(func(text string) (err error) {
				k.limit.Budget, k.limit.BudgetPer, err = parseKeyRate(text, int64(protocol.UnlimitedUnits-1))
				return err
			}),
		})
		list = append(list, k)
	}
	return list
}

func parseKeyCount(text string, most int64) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n != client.NoKeyLimit && (n < 1 || int64(n) > most) {
		return 0, fmt.Errorf("1 to %d, or -1 for no limit, are needed", most)
	}
	return n, nil
}

// parseKeyRate parses a rate or a budget. Both must name their period, so that a file means the same on every broker.
func parseKeyRate(text string, most int64) (n int, per time.Duration, err error) {
	if text, per, err = timetext.Rate(text); err != nil {
		return 0, 0, err
	}
	if n, err = parseKeyCount(text, most); n > 0 && (per == 0 || per.Milliseconds() > protocol.MaxKeyRatePerMs) {
		err = errors.New("a period from 1s to 1h is needed, as in 100/m")
	}
	return n, per, err
}

// ownLimits returns the limits that a key does not share with its group.
func ownLimits(k client.Key) (own client.KeyLimit) {
	if k.OwnRunning {
		own.Running = k.Limit.Running
	}
	if k.OwnRate {
		own.Rate, own.RatePer = cmp.Or(k.Limit.Rate, k.Limit.PerSecond), k.Limit.RatePer
	}
	if k.OwnBudget {
		own.Budget, own.BudgetPer = k.Limit.Budget, k.Limit.BudgetPer
	}
	return own
}

func keyFields(l client.KeyLimit) []field {
	perPeriod := func(n int, per time.Duration) string {
		switch n {
		case 0:
			return groupsLimit
		case client.NoKeyLimit:
			return "-1"
		}
		return protocol.TextOfBudget(uint32(n), uint32(per.Milliseconds()))
	}
	running := groupsLimit
	if l.Running != nil {
		running = strconv.Itoa(*l.Running)
	}
	return []field{
		{"running", running}, {"rate", perPeriod(l.Rate, l.RatePer)}, {"budget", perPeriod(l.Budget, l.BudgetPer)},
	}
}

// readOrderKeys returns no keys for a group that does not exist.
func (b Broker) readOrderKeys(ctx context.Context, group string) (list []client.Key, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		list, err = b.Client.Keys(ctx, group)
		return err
	})
	if err != nil && !errors.Is(err, client.ErrGroupNotFound) {
		return nil, fmt.Errorf("reading the keys of group %s: %w", group, err)
	}
	return list, nil
}

// planOrderKeys plans the limits that the file names. A key keeps its other limits and its pause.
func (p *planner) planOrderKeys(ctx context.Context, g group, isAssigned bool) error {
	if len(g.keys) == 0 {
		return nil
	}
	if isAssigned {
		p.add(g.keys[0].line, "group %s is assigned, so it cannot limit keys", g.name)
	}
	list, err := p.broker.readOrderKeys(ctx, g.name)
	if err != nil {
		return err
	}
	have := map[string]client.KeyLimit{}
	for _, k := range list {
		have[k.Key] = ownLimits(k)
	}
	for _, k := range g.keys {
		before, after := keyFields(have[k.name]), keyFields(k.limit)
		for i := range after {
			if after[i].text == groupsLimit {
				after[i] = before[i]
			}
		}
		c := Change{Action: update, Kind: "key", Name: g.name, OrderKey: k.name}
		c.run = func(ctx context.Context) error {
			_, err := clienthook.Of(p.client).ChangeKey(ctx, g.name, k.name, k.limit, 0)
			return err
		}
		p.addChange(c, before, after)
	}
	return nil
}

// maxKeyRowBytes bounds what a key takes in the broker's list of keys, apart from its name.
const maxKeyRowBytes = 64

func (e *exporter) writeOrderKeys(ctx context.Context, group string) error {
	list, err := e.readOrderKeys(ctx, group)
	if err != nil {
		return err
	}
	listBytes := 0
	for _, k := range list {
		listBytes += maxKeyRowBytes + len(k.Key)
	}
	if listBytes > protocol.MaxFrameBytes {
		e.warn(2, "group %s may have more keys with limits than the broker can list; those are left out", group)
	}
	if slices.ContainsFunc(list, func(k client.Key) bool { return k.Paused && k.PauseLeft == 0 }) {
		e.warn(2, "the pauses of keys in group %s are left out; 'leasemq group keys %[1]s' lists them", group)
	}
	list = slices.DeleteFunc(list, func(k client.Key) bool {
		if k.Own && !utf8.ValidString(k.Key) {
			e.warn(2, "the limits of key %q in group %s are left out, because the key is not UTF-8", k.Key, group)
			return true
		}
		return !k.Own
	})
	slices.SortFunc(list, func(a, b client.Key) int { return cmp.Compare(a.Key, b.Key) })
	if len(list) > 0 {
		e.line(2, "keys:")
	}
	for _, k := range list {
		e.line(3, "%s:", quote(k.Key))
		e.fields(4, slices.DeleteFunc(keyFields(ownLimits(k)), func(f field) bool { return f.text == groupsLimit }))
	}
	return nil
}
