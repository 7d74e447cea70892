package console

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// The settings of a group follow from the table protocol.Rules. A rate or a budget and its period are one setting. A
// request changes one setting, because each rule that it names stops following the workers.

type settingRow struct {
	Name    string `json:"name"`
	Value   string `json:"value"`
	Meaning string `json:"meaning"`
	Flag    string `json:"flag"`
	Default bool   `json:"default"`
	Source  string `json:"source"`  // empty for a rule that workers never change
	Workers string `json:"workers"` // the value that the running workers would set instead of the operator's, if any

	Field field  `json:"field"` // the input that changes it
	Typed string `json:"typed"` // Value as that input takes it
}

// settingRules returns the rule of each setting.
func settingRules() []*protocol.Rule {
	all := settableRules()
	return slices.DeleteFunc(slices.Clone(all), func(x *protocol.Rule) bool {
		return slices.ContainsFunc(all, func(rate *protocol.Rule) bool { return rate.Period() == x })
	})
}

func settingsOf(ctx context.Context, broker *client.Client, group string) (rows []settingRow, err error) {
	rules, err := clienthook.Of(broker).GroupRules(ctx, group) // SHOW_GROUP includes limits that are not enforced
	if err != nil {
		return nil, err
	}
	shown, err := plumbing.ShowSources(ctx, broker, group)
	if err != nil {
		return nil, err
	}
	sources, ofWorkers, isOfWorkers := plumbing.Sources{}, rules, map[uint8]bool{}
	for _, x := range shown.Rules {
		sources[x.Number] = x.Source
	}
	for _, v := range shown.OfWorkers {
		if x := protocol.RuleNumbered(v.Number); x != nil {
			isOfWorkers[v.Number] = x.Set(&ofWorkers, v.Value)
		}
	}
	for _, x := range settingRules() {
		value, input := x.Get(&rules), settingField(x)
		row := settingRow{
			Name: x.Name, Value: textOfSetting(x, &rules), Meaning: input.Hint, Flag: x.Flag, Source: sources.Text(x),
			Default: x.Named && value == x.Unlimited || !x.Named && value == x.Default, Field: input,
		}
		row.Typed, row.Field.Hint = row.Value, input.Hint+formsOf(x)
		if x.Period() == nil {
			row.Value = x.Shown(value, sources[x.Number])
		}
		if isOfWorkers[x.Number] {
			row.Workers = textOfSetting(x, &ofWorkers)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

func textOfSetting(x *protocol.Rule, rules *protocol.GroupRules) string {
	if period := x.Period(); period != nil && x.Get(rules) != 0 {
		return protocol.TextOfBudget(uint32(x.Get(rules)), uint32(period.Get(rules))) // it always names the period
	}
	return x.Text(x.Get(rules))
}

// settingField is the input of a setting. It has no default, because an empty field must not change anything.
func settingField(x *protocol.Rule) field {
	meaning := x.Meaning
	if period := x.Period(); period != nil {
		meaning = strings.ReplaceAll(meaning, "--"+period.Flag, "period")
	}
	f := newField(x.Flag, x.Name, meaning, "", x.Unit, x.Words)
	if x.Unit == protocol.Moment { // the hint for a new group would promise a reset
		f.Hint = "where the group starts in a topic that it has not read yet"
	}
	return f
}

const noLimit = "no limit"

// unlimitedValue returns the value by which an update removes a limit, or 0 if the rule always has one.
func unlimitedValue(x *protocol.Rule) uint64 {
	if x.Unit != protocol.Count && x.Unit != protocol.Milliseconds {
		return 0
	}
	return cmp.Or(x.Unlimited, x.Zero)
}

// formsOf returns the sentence of a hint that says how to write a value, if that needs saying.
func formsOf(x *protocol.Rule) string {
	switch {
	case x.Period() != nil:
		return ". Write it with its period, such as 20/m, or write " + noLimit + "."
	case unlimitedValue(x) != 0:
		return ". You can also write " + noLimit + "."
	}
	return ""
}

// settingNamed returns the rule of the parameter "rule".
func settingNamed(q url.Values) (*protocol.Rule, error) {
	x := protocol.RuleWithFlag(q.Get("rule"))
	if !slices.Contains(settingRules(), x) {
		return nil, badRequest{fmt.Errorf("a group has no setting %q", q.Get("rule"))}
	}
	return x, nil
}

// readChange returns the update that gives a setting the value in the parameter with the name of its flag.
func readChange(x *protocol.Rule, q url.Values) (update protocol.GroupRules, err error) {
	text := strings.TrimSpace(q.Get(x.Flag))
	switch {
	case text == "":
		return update, badRequest{fmt.Errorf("%s needs a value", x.Name)}
	case strings.EqualFold(text, noLimit) && unlimitedValue(x) != 0:
		x.Set(&update, unlimitedValue(x))
		return update, nil
	case x.Period() != nil: // a bare number would keep a period that the user may not have in mind
		if !strings.ContainsAny(text, "/ ") {
			return update, badRequest{fmt.Errorf("%s needs its period, as in 20/s or 20/m", x.Name)}
		}
		err = readRate(x, x.Period(), text, nil, &update)
		return update, err
	}
	if err := readRule(x, q, &update); err != nil || x.Get(&update) != 0 {
		return update, err
	}
	// In an update, 0 keeps the current value.
	switch x.Unit {
	case protocol.Switch:
		off := slices.IndexFunc(protocol.Rules, func(off protocol.Rule) bool { return off.Name == "un"+x.Name })
		protocol.Rules[off].Set(&update, 1)
	case protocol.Word, protocol.Moment:
		x.Set(&update, x.Zero)
	default:
		err = badRequest{fmt.Errorf("%s cannot be %s", x.Name, text)}
	}
	return update, err
}

// setRule gives one setting of a group the operator's value.
func setRule(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	x, err := settingNamed(q)
	if err != nil {
		return nil, err
	}
	update, err := readChange(x, q)
	if err != nil && unlimitedValue(x) != 0 { // "none" and 0 are refused, because they can mean that no job may run
		return nil, badRequest{fmt.Errorf("%w; to remove the limit, write %q", err, noLimit)}
	}
	if err != nil {
		return nil, err
	}
	return struct{}{}, plumbing.PutRules(ctx, broker, false, q.Get("group"), update, update)
}

// handBack lets the workers decide one setting of a group again.
func handBack(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	x, err := settingNamed(q)
	if err != nil {
		return nil, err
	}
	r := protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: q.Get("group"), Rules: 1 << x.Number}
	return struct{}{}, plumbing.HandBack(ctx, broker, r)
}

// ownKeyRow is an order key with limits of its own, or a pause. A limit is empty if it is the group's.
type ownKeyRow struct {
	Key        string  `json:"key"`
	Running    string  `json:"running"`
	Rate       string  `json:"rate"`
	Budget     string  `json:"budget"`
	Booked     count   `json:"booked"`
	Paused     bool    `json:"paused"`
	PauseLeftS float64 `json:"pause_left_s"` // 0 if the pause has no end
	Leased     count   `json:"leased"`
	Backlog    count   `json:"backlog"`
}

// ownKeys lists the keys that have limits of their own or a pause. Paused keys come first, so that a long list has them.
func ownKeys(keys []client.Key) list[ownKeyRow] {
	var rows []ownKeyRow
	for _, k := range keys {
		if !k.Own && !k.Paused {
			continue
		}
		row := ownKeyRow{
			Key: k.Key, Booked: count(k.Booked), Paused: k.Paused, PauseLeftS: k.PauseLeft.Seconds(),
			Leased: count(k.Running), Backlog: count(k.Waiting),
		}
		if k.OwnRunning {
			row.Running = textOfKeyLimit(*k.Limit.Running, 0)
		}
		if k.OwnRate {
			row.Rate = textOfKeyLimit(cmp.Or(k.Limit.Rate, k.Limit.PerSecond), cmp.Or(k.Limit.RatePer, time.Second))
		}
		if k.OwnBudget {
			row.Budget = textOfKeyLimit(k.Limit.Budget, k.Limit.BudgetPer)
		}
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b ownKeyRow) int {
		return cmp.Or(cmp.Compare(countIf(b.Paused, 1), countIf(a.Paused, 1)), cmp.Compare(a.Key, b.Key))
	})
	return firstOf(rows, pageRows)
}

// textOfKeyLimit formats a field of client.KeyLimit. per is 0 for a limit without a period.
func textOfKeyLimit(n int, per time.Duration) string {
	switch {
	case n == client.NoKeyLimit:
		return noLimit
	case per == 0:
		return strconv.Itoa(n)
	}
	return protocol.TextOfBudget(uint32(n), uint32(per.Milliseconds()))
}
