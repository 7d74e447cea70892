package task_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestDurationHasTheFormsOfPydantic(t *testing.T) {
	const day = 24 * time.Hour
	written := map[string]time.Duration{
		`"PT0S"`: 0, `"PT10S"`: 10 * time.Second, `"-PT1M30.5S"`: -90500 * time.Millisecond, `"P2D"`: 2 * day,
		`"P1DT1H"`: 25 * time.Hour, `"PT0.000000001S"`: 1,
	}
	for want, d := range written {
		if got, _ := json.Marshal(task.Duration(d)); string(got) != want {
			t.Errorf("%v is written as %s, want %s", d, got, want)
		}
	}
	for text, want := range map[string]time.Duration{`"P1Y35D"`: 400 * day, `"P1W"`: 7 * day, `1.5`: 1500 * time.Millisecond, `-1e-3`: -1e6} {
		if d := task.Duration(0); json.Unmarshal([]byte(text), &d) != nil || time.Duration(d) != want {
			t.Errorf("%s is read as %v, want %v", text, d, want)
		}
	}
	for _, text := range []string{`""`, `"P"`, `"PT"`, `"P1M"`, `"5s"`, `"P300Y"`, `5000000000`, `1e99`, `1e999999999`, `true`} {
		if d := task.Duration(0); json.Unmarshal([]byte(text), &d) == nil {
			t.Errorf("%s is read as %v", text, d)
		}
	}
	random := testsize.Rand(t)
	values := []task.Duration{math.MinInt64, math.MaxInt64}
	for range 1000 {
		values = append(values, task.Duration(int64(random.Uint64())>>random.IntN(64)))
	}
	for _, want := range values {
		text, _ := json.Marshal(want)
		if got := task.Duration(0); json.Unmarshal(text, &got) != nil || got != want {
			t.Fatalf("%v arrives through %s as %v", want, text, got)
		}
	}
}

func TestBytesThatAreNotUTF8ArriveAsReplacementCharacters(t *testing.T) {
	type file struct{ Name string }
	extend := task.NewWithResult[file, string]("extend")
	var mux task.Mux
	task.HandleWithResult(&mux, extend, func(_ context.Context, f file) (string, error) { return f.Name + ".\xff", nil })
	got, err := send(t, tasktest.New(t, &mux), extend, file{"caf\xe9"}).Wait(t.Context())
	if want := "caf\ufffd.\ufffd"; got != want || err != nil {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

func TestKeysThatWouldMergeAreAnErrorThatNamesTheirMap(t *testing.T) {
	type files struct {
		Sizes  []map[string]int
		Hidden map[string]int `json:"-"`
	}
	merging, distinct := map[string]int{"caf\xe8": 1, "caf\xe9": 2}, map[string]int{"\xff": 1, "\xff\xff": 2}
	lossy := files{Sizes: []map[string]int{distinct, merging}}
	list := task.NewWithResult[files, files]("list")
	var mux task.Mux
	task.HandleWithResult(&mux, list, func(context.Context, files) (files, error) { return lossy, nil })
	q := tasktest.New(t, &mux)
	if _, err := list.Send(t.Context(), q, lossy); !strings.Contains(fmt.Sprint(err), "arguments.Sizes[1] would be lost") {
		t.Errorf("an argument: %v", err)
	}
	_, err := send(t, q, list, files{Sizes: []map[string]int{distinct}, Hidden: merging}).Wait(t.Context())
	if !strings.Contains(fmt.Sprint(err), "result.Sizes[1] would be lost") {
		t.Errorf("a result: %v", err)
	}
}

func TestHandleWarnsAboutAFieldThatCannotBeDecoded(t *testing.T) {
	var log logtest.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	type fine struct {
		Value   any
		At      time.Time
		Next    *fine
		Skipped error `json:"-"`
	}
	type shapes struct {
		List []struct{ Shape fmt.Stringer }
	}
	var mux task.Mux
	task.Handle(&mux, task.New[fine]("fine"), func(context.Context, fine) error { return nil })
	task.Handle(&mux, task.New[shapes]("shapes"), func(context.Context, shapes) error { return nil })
	if got := log.Take(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "task=shapes field=arguments.List.Shape type=fmt.Stringer") {
		t.Errorf("the log is %q", got)
	}
}
