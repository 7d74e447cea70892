package console

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// actionRow is an entry of the action log.
type actionRow struct {
	Time     time.Time `json:"time"`
	Action   string    `json:"action" filter:"part"`
	Requests count     `json:"requests"` // how many requests the entry covers
	Topic    string    `json:"topic"`
	Group    string    `json:"group"`
	Consumer string    `json:"consumer"`
	Messages count     `json:"messages"`
	Names    string    `json:"names" filter:"part"` // the messages' IDs; only the first few of many
	Details  string    `json:"details" filter:"part"`
	Result   string    `json:"result"`
	Error    string    `json:"error" filter:"part"`
	User     string    `json:"user"` // the logged-in user
	Who      string    `json:"who" filter:"part"`
	Address  string    `json:"address" filter:"part"`
}

func actionRowOf(x *admin.Action) actionRow {
	row := actionRow{
		x.Time.UTC(), x.Name, count(x.Requests), x.Topic, x.Group, x.ConsumerID, count(x.Messages), x.Names, x.Details, x.Status.String(), x.Error, x.User, x.ClientInfo, x.Address,
	}
	if x.Status == client.StatusOK {
		row.Result = "done"
	}
	return row
}

// actionLog lists the administrative actions, newest first.
func actionLog(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	f, err := readFilter(q.Get("q"), reflect.TypeFor[actionRow]())
	if err != nil {
		return nil, err
	}
	fits := func(row *actionRow) bool { return f.fits(reflect.ValueOf(row).Elem()) }
	found, err := findActions(ctx, broker, admin.ActionFilter{}, pageRows, fits)
	return map[string]any{"list": found}, err
}

// findActions returns up to most of the newest actions for which fits returns true.
func findActions(
	ctx context.Context, broker *client.Client, filter admin.ActionFilter, most int, fits func(*actionRow) bool,
) (list[actionRow], error) {
	b, _ := newListBuilder[actionRow](nil) // only a filter can be invalid
	untilFull := func(yield func(*admin.Action, error) bool) {
		for x, err := range admin.Actions(ctx, broker, filter) {
			if !yield(x, err) || b.chosen.Found > most {
				return
			}
		}
	}
	found, err := b.read(rowsOf(untilFull, actionRowOf), fits)
	if found.Found > most {
		found.Rows, found.Found, found.More = found.Rows[:most], most, true
	}
	return found, err
}

// actionsOn returns the newest matching actions for the page of a group or a message. It returns none if the user may
// not see the action log.
func actionsOn(
	ctx context.Context, broker *client.Client, filter admin.ActionFilter, fits func(*actionRow) bool,
) (list[actionRow], error) {
	found, err := findActions(ctx, broker, filter, maxShownActions, fits)
	if errors.Is(err, client.ErrNotAllowed) {
		return list[actionRow]{Rows: []actionRow{}}, nil
	}
	return found, err
}

// actionsOnMessage returns the actions whose log entries name the message.
func actionsOnMessage(ctx context.Context, broker *client.Client, m *client.MessageStatus) (list[actionRow], error) {
	place := fmt.Sprintf("%d/%d", m.Queue, m.Offset)
	sinceSent := admin.ActionFilter{Topic: m.Topic, Within: max(time.Since(m.BornAt), 0) + time.Minute}
	return actionsOn(ctx, broker, sinceSent, func(row *actionRow) bool {
		// A delayed ID ends with the message ID.
		return slices.ContainsFunc(strings.Fields(row.Names), func(name string) bool {
			return strings.HasSuffix(name, m.ID.String()) || m.State == client.MessageQueued && name == place
		})
	})
}

// maxShownActions is the number of actions on the page of a group or a message.
const maxShownActions = 20
