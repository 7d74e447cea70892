package step_test

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// streamed has no exported fields, and only the methods of encoding/json/v2.
type streamed struct{ n int }

func (s streamed) MarshalJSONTo(e *jsontext.Encoder) error      { return json.MarshalEncode(e, s.n) }
func (s *streamed) UnmarshalJSONFrom(d *jsontext.Decoder) error { return json.UnmarshalDecode(d, &s.n) }

// appended has AppendText, but no MarshalText.
type appended struct{ text string }

func (a appended) AppendText(b []byte) ([]byte, error) { return append(b, a.text...), nil }
func (a *appended) UnmarshalText(text []byte) error    { a.text = string(text); return nil }

// selection tells "everything", which is nil, from "nothing".
type selection []string

func (s selection) MarshalJSONTo(e *jsontext.Encoder) error {
	return json.MarshalEncode(e, []string(s), json.FormatNilSliceAsNull(true))
}

func (s *selection) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return json.UnmarshalDecode(d, (*[]string)(s))
}

// wantCarried passes a value as an argument, as the value of a step and as a result.
func wantCarried[T any](t *testing.T, value T) {
	type arguments struct{ Value T }
	inMemory(t, func(w *world) {
		echo := task.NewWithResult[arguments, T]("echo", task.WithSteps())
		task.HandleWithResult(w.mux, echo, func(ctx context.Context, a arguments) (T, error) {
			return step.Run(ctx, "a", func(context.Context) (T, error) { return a.Value, nil })
		})
		job, err := echo.Send(w.ctx, w.sender, arguments{value})
		w.must(err)
		if got, err := job.Wait(w.ctx); err != nil || !reflect.DeepEqual(got, value) {
			w.Errorf("%#v arrives as %#v and %v", value, got, err)
		}
	})
}

func TestATypeThatConvertsItselfArrivesUnchanged(t *testing.T) {
	wantCarried(t, streamed{7})
	wantCarried(t, []streamed{{7}})
	wantCarried(t, appended{"seven"})
	wantCarried(t, selection(nil))
	wantCarried(t, struct{ All, None selection }{nil, selection{}})
}

// wholeDollars is write-only, and its JSON would be read as cents.
type wholeDollars int

func (cents wholeDollars) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteValue(jsontext.Value(strconv.Itoa(int(cents) / 100)))
}

func TestAResultWithOnlyMarshalJSONToIsStoredButNotMisread(t *testing.T) {
	type prices struct {
		ByName map[string]wholeDollars `json:",embed"`
	}
	inMemory(t, func(w *world) {
		list := task.NewWithResult[args, prices]("list")
		task.HandleWithResult(w.mux, list, func(context.Context, args) (prices, error) {
			return prices{map[string]wholeDollars{"tea": 500}}, nil
		})
		job, err := list.Send(w.ctx, w.sender, args{})
		w.must(err)
		if got, err := job.Wait(w.ctx); !strings.Contains(fmt.Sprint(err), "would decode changed") {
			w.Errorf("the waiter got %v and %v", got, err)
		}
		if stored := string(w.queue.Jobs()[0].Attempts[0].Result); stored != `{"tea":5}` {
			w.Errorf("the stored result is %q", stored)
		}
	})
}

func TestTheOptionEmbedDoesNotLookLikeARenamedField(t *testing.T) {
	type object = map[string]any
	type price struct{ Cents int }
	type embedded struct {
		Price price `json:",embed"`
	}
	type open struct {
		Price  price
		Others map[string]int `json:",embed"`
	}
	resumeAs[embedded](t, object{"Cents": 5, "Removed": 1}, "{{5}}")
	resumeAs[open](t, object{"Price": object{"Cents": 5, "Removed": 1}, "tax": 2}, "{{5} map[tax:2]}")
}
