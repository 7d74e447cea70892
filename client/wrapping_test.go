package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// HasRoomFor says what the encoder would: it may neither let pass what is refused, nor keep out what is taken.
func TestMessageHasRoomFor(t *testing.T) {
	many := make([]Property, codec.MaxProperties-1)
	for i := range many {
		many[i].Name = "n"
	}
	one := []Property{{Name: "name", Value: "value"}}
	fits := codec.MaxPropertyBytes - 12 - 4 // beside one, for a property with a name of one byte
	for name, x := range map[string]struct {
		m    Message
		want bool
	}{
		"nothing":             {Message{}, true},
		"63 properties":       {Message{Properties: many}, true},
		"64 properties":       {Message{Properties: append(slices.Clone(many), many[0])}, false},
		"63 and start within": {Message{Properties: many, StartWithin: time.Second}, false},
		"63 and invisible":    {Message{Properties: many, Invisible: time.Second}, false},
		"just small enough":   {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits)}}}, true},
		"too long by one":     {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits+1)}}}, false},
		"and start within":    {Message{Properties: []Property{{Name: "n", Value: strings.Repeat("v", fits)}}, StartWithin: time.Second}, false},
	} {
		if got := x.m.HasRoomFor(one...); got != x.want {
			t.Errorf("%s: %v", name, got)
		}
		stored := codec.Message{Properties: append(slices.Clone(x.m.Properties), one...)}
		stored.Properties = append(stored.Properties, x.m.ownProperties()...)
		if _, err := stored.Append(nil); (err == nil) != x.want {
			t.Errorf("%s: the encoder says %v", name, err)
		}
	}
}

func TestOutcomesOf(t *testing.T) {
	shutdown, cancel := context.WithCancelCause(t.Context())
	cancel(ErrShutdown)
	failed := errors.New("no")
	for name, x := range map[string]struct {
		ctx  context.Context
		err  error
		want []Outcome
	}{
		"done":             {t.Context(), nil, []Outcome{OutcomeAcked, OutcomeAcked}},
		"an error for all": {t.Context(), failed, []Outcome{OutcomeFailed, OutcomeFailed}},
		"one for each":     {t.Context(), &BatchError{[]error{nil, ErrPostpone(1)}}, []Outcome{OutcomeAcked, OutcomePostponed}},
		"too few":          {t.Context(), &BatchError{[]error{nil}}, []Outcome{OutcomeFailed, OutcomeFailed}},
		"rejected":         {t.Context(), ErrReject("bad"), []Outcome{OutcomeRejected}},
		"at a shutdown":    {shutdown, failed, []Outcome{OutcomeReturned}},
	} {
		if got := OutcomesOf(x.ctx, x.err, len(x.want)); !slices.Equal(got, x.want) {
			t.Errorf("%s: %v", name, got)
		}
	}
}
