package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// resumeAs saves a value, and reads it as a New after a suspension.
func resumeAs[New any](t *testing.T, old any, want string) {
	t.Helper()
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			if w.count("attempt") == 1 {
				returning(old)(ctx)
				return "", step.Sleep(ctx, "nap", time.Millisecond)
			}
			value, err := step.Run(ctx, "a", func(context.Context) (zero New, _ error) { w.count("again"); return zero, nil })
			return fmt.Sprint(value), err
		})
		if w.settle(); want[0] == '{' {
			w.wantResult(job, want)
		} else {
			w.wantState(job.ID, "retrying")
			w.wantLogged(want)
		}
		w.wantCount("again", 0)
	})
}

func (w *world) wantLogged(text string) {
	w.Helper()
	if got := w.log.Take(); !strings.Contains(got, text) {
		w.Errorf("the log lacks %q: %s", text, got)
	}
}

func TestASavedValueFitsOnlyIfFieldsWereOnlyAddedOrOnlyRemoved(t *testing.T) {
	type object = map[string]any
	type Price struct{ Price int }
	type cents struct {
		Cents int `json:"cents,omitempty"`
	}
	resumeAs[struct{ Cents int }](t, object{"price": 5}, "value.price and lacks value.Cents")
	resumeAs[struct{ Items []*cents }](t, object{"Items": []object{{"price": 5}}}, "value.Items[].price and lacks value.Items[].cents")
	resumeAs[cents](t, object{"price": 9.99}, "value.price and lacks value.cents")
	resumeAs[int](t, nil, "null is not a int")
	resumeAs[struct{ Price, Tax int }](t, object{"price": 5}, "{5 0}")
	resumeAs[struct{ Price }](t, object{"Price": 5, "Tax": 1}, "{{5}}")
	resumeAs[cents](t, object{"note": "the cents were omitted"}, "{0}")
}

// masked loses its number in JSON.
type masked struct{ Number int }

func (m masked) MarshalJSON() ([]byte, error) { return fmt.Appendf(nil, `{"n":%d}`, m.Number), nil }

func (m *masked) UnmarshalJSON([]byte) error { return nil }

func TestAValueThatWouldArriveChangedIsRefusedWithItsField(t *testing.T) {
	type receipt struct{ Card masked }
	inBothWorlds(t, func(w *world) {
		pay := task.NewWithResult[args, receipt]("pay")
		task.HandleWithResult(w.mux, pay, func(context.Context, args) (receipt, error) { return receipt{masked{w.count("pay")}}, nil })
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			return "", errorOf(step.Run(ctx, "a", func(context.Context) (receipt, error) { return receipt{masked{w.count("a")}}, nil }))
		}), "value.Card.n would decode changed")
		job, err := pay.Send(w.ctx, w.sender, args{})
		w.must(err)
		if _, err := job.Wait(w.ctx); !errors.Is(err, client.ErrResultLost) || !strings.Contains(err.Error(), "result.Card.n") {
			w.Errorf("the waiter got %v", err)
		}
		w.wantCount("a", 1)
		w.wantCount("pay", 1)
	})
}

func TestNullIsNoNumberInASignalOrAResult(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		task.HandleWithResult(w.mux, task.NewWithResult[args, *int]("find"), func(context.Context, args) (*int, error) { return nil, nil })
		job := w.start(func(ctx context.Context) (string, error) {
			return "", cmp.Or(errorOf(step.Wait[*int](ctx, "pointer", 0)), errorOf(step.Wait[struct{}](ctx, "empty", 0)),
				errorOf(step.Wait[int](ctx, "number", 0)))
		})
		for _, name := range []string{"pointer", "empty", "number"} {
			w.must(job.Signal(w.ctx, name, nil))
		}
		w.wantDead(job, `step "number" cannot decode its signal: null is not a int`)
		found, err := task.NewWithResult[args, int]("find").Send(w.ctx, w.sender, args{})
		w.must(err)
		if n, err := found.Wait(w.ctx); !strings.Contains(fmt.Sprint(err), "null is not") {
			w.Errorf("the waiter got %d and %v", n, err)
		}
	})
}

func TestAChildsResultIsReadAsWaitReadsIt(t *testing.T) {
	type sent struct {
		Cents    int    `json:"cents"`
		Currency string `json:"currency"`
	}
	type read struct {
		Cents   int    `json:"cents"`
		Warning string `json:"warning,omitempty"`
	}
	inBothWorlds(t, func(w *world) {
		task.HandleWithResult(w.mux, task.NewWithResult[args, sent]("price"), func(context.Context, args) (sent, error) { return sent{5, "EUR"}, nil })
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			price, err := step.Call(ctx, "price", task.NewWithResult[args, read]("price"), args{})
			return fmt.Sprintf("%+v", price), err
		}), "{Cents:5 Warning:}")
	})
}

func wantRefusedBeforeItRuns[T any](t *testing.T, part string) {
	inMemory(t, func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			return "", errorOf(step.Run(ctx, "a", func(context.Context) (zero T, _ error) { w.count("a"); return zero, nil }))
		}), "JSON cannot hold a "+part)
		w.wantCount("a", 0)
	})
}

func TestAStreamAsAValueIsRefusedBeforeItsFunctionRuns(t *testing.T) {
	type answer struct{ Tokens iter.Seq2[string, error] }
	wantRefusedBeforeItRuns[iter.Seq[string]](t, "iter.Seq[string]")
	wantRefusedBeforeItRuns[<-chan string](t, "<-chan string")
	wantRefusedBeforeItRuns[io.ReadCloser](t, "io.ReadCloser")
	wantRefusedBeforeItRuns[*answer](t, "iter.Seq2[string,error]")
	wantRefusedBeforeItRuns[[]answer](t, "iter.Seq2[string,error]")
}

func TestAValueMayHaveAStreamThatItOmits(t *testing.T) {
	wantCarried(t, struct {
		Text    string
		Skipped iter.Seq[string] `json:"-"`
		Unset   chan string      `json:",omitzero"`
		Err     error
	}{Text: "a"})
}
