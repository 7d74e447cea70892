package step_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// These types have no UnmarshalJSON.
type (
	invoice struct{ TotalCents int }
	dollars int
	stamped struct{ ID int }
	hidden  string
)

func (i invoice) MarshalJSON() ([]byte, error) {
	return fmt.Appendf(nil, `{"total":%g}`, float64(i.TotalCents)/100), nil
}
func (d dollars) MarshalJSON() ([]byte, error) { return fmt.Append(nil, int(d)/100), nil }
func (hidden) MarshalJSON() ([]byte, error)    { return []byte(`"***"`), nil }
func (s stamped) MarshalJSON() ([]byte, error) {
	return fmt.Appendf(nil, `{"ID":%d,"now":%d}`, s.ID, time.Now().UnixNano()), nil
}

// waitAs lets a task return a result, and waits for it as a Read.
func waitAs[Read, Written any](t *testing.T, result Written, want string) {
	t.Helper()
	inBothWorlds(t, func(w *world) {
		task.HandleWithResult(w.mux, task.NewWithResult[args, Written]("bill"), func(context.Context, args) (Written, error) { return result, nil })
		w.start(func(context.Context) (string, error) { return "", nil })
		job, err := task.NewWithResult[args, Read]("bill").Send(w.ctx, w.sender, args{})
		w.must(err)
		if got, err := job.Wait(w.ctx); !strings.Contains(fmt.Sprintf("%v %v", got, err), want) {
			w.Errorf("the waiter for a %T got %v and %v, want %s", got, got, err, want)
		}
	})
}

func TestAResultWithOnlyMarshalJSONIsStoredButNeverMisread(t *testing.T) {
	type bill struct{ Items []*invoice }
	waitAs[struct{ Total float64 }](t, invoice{350}, "{3.5} <nil>")
	waitAs[bill](t, bill{[]*invoice{{350}}}, "result.Items[].total would decode changed")
	waitAs[int](t, dollars(300), "3 <nil>")
	waitAs[dollars](t, dollars(300), "result would decode changed")
	waitAs[stamped](t, stamped{7}, "{7} <nil>")
	waitAs[invoice](t, map[string]int{"TotalCents": 350}, "{350} <nil>")
	waitAs[hidden](t, "token", "token <nil>")
}

func TestAParentDoesNotMisreadAResultWithOnlyMarshalJSON(t *testing.T) {
	onBroker(t, func(w *world) {
		bill := task.NewWithResult[args, invoice]("bill")
		task.HandleWithResult(w.mux, bill, func(context.Context, args) (invoice, error) { return invoice{350}, nil })
		job := w.start(func(ctx context.Context) (string, error) {
			return "", errorOf(step.Call(ctx, "bill", bill, args{}))
		})
		time.Sleep(time.Second / 2) // on the fake clock, and shorter than the postponement
		w.wantState(job.ID, "retrying")
		w.wantLogged("result.total would decode changed")
	})
}
