package task_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

func TestInvalidDeclarationsPanic(t *testing.T) {
	for want, declare := range map[string]func(){
		`task "": the name must be`:    func() { task.New[pair]("") },
		`task "a b": the name must be`: func() { task.New[pair]("a b") },
		"1 to 255 bytes":               func() { task.New[pair](strings.Repeat("x", 256)) },
		"a struct or a map, not int":   func() { task.New[int]("a") },
		"no exported fields":           func() { task.New[struct{ _ int }]("a") },
		"retries is -1":                func() { task.New[pair]("a", task.Retries(-1)) },
		"retries is 254":               func() { task.New[pair]("a", task.Retries(254)) },
		"minimum of 1 second":          func() { task.New[pair]("a", task.Every(time.Millisecond)) },
		"window, started or ended":     func() { task.New[pair]("a", task.UniqueUntil("done")) },
		"timeout is negative":          func() { task.New[pair]("a", task.Timeout(-1)) },
		"topic":                        func() { task.New[pair]("a", task.Topic("x y")) },
		"cannot have a delay":          func() { task.New[pair]("a", task.Cron("@daily", ""), task.Delay(time.Hour)) },
		"the function is nil":          func() { task.Handle(new(task.Mux), task.New[pair]("a"), nil) },
		"already has a task":           func() { task.Handle(addingMux(), task.New[task.None]("add"), doNothing) },
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, want) {
					t.Errorf("the panic is %q, want %q", got, want)
				}
			}()
			declare()
		}()
	}
}

func TestOptionsOfASendOverrideThoseOfTheTask(t *testing.T) {
	mail := task.New[pair]("mail", task.Topic("slow"), task.Delay(time.Hour), task.Priority(client.PriorityLow), task.OrderKey("a"))
	at := time.Unix(2e9, 0)
	m, err := mail.Message(pair{1, 2}, task.At(at), task.OrderKey("b"), task.UniqueKey("7"), task.StartWithin(time.Minute))
	check(t, err)
	m.Properties = nil
	want := &client.Message{
		Topic: "slow", Tag: "mail", Body: []byte(`{"a":1,"b":2}`), DeliverAt: at, Priority: client.PriorityLow,
		OrderKey: "b", UniqueKey: "mail:7", StartWithin: time.Minute,
	}
	if !reflect.DeepEqual(m, want) {
		t.Errorf("got %+v, want %+v", m, want)
	}
}

func TestNilSlicesAndMapsAreSentAsEmptyOnes(t *testing.T) {
	type inner struct{ List []int }
	type args struct {
		inner
		Map      map[string]int
		Bytes    []byte
		Pointer  *inner
		Nil      *inner
		Any      any
		Slice    []inner
		Array    [1]inner
		Values   map[string]inner
		Raw      json.RawMessage
		Omitted  []int `json:",omitzero"`
		Internal []int `json:"-"`
		Text     string
	}
	build := func() *args {
		return &args{Pointer: &inner{}, Any: inner{}, Slice: []inner{{}}, Values: map[string]inner{"k": {}}, Text: "<a>"}
	}
	value := build()
	m, err := task.New[*args]("a").Message(value)
	check(t, err)
	const want = `{"List":[],"Map":{},"Bytes":"","Pointer":{"List":[]},"Nil":null,"Any":{"List":[]},"Slice":[{"List":[]}],` +
		`"Array":[{"List":[]}],"Values":{"k":{"List":[]}},"Raw":null,"Text":"<a>"}`
	if string(m.Body) != want {
		t.Errorf("got  %s\nwant %s", m.Body, want)
	}
	if !reflect.DeepEqual(value, build()) {
		t.Errorf("the caller's value has changed to %+v", value)
	}
}

func TestArgumentsThatCannotBeEncodedAreNotSent(t *testing.T) {
	type node struct {
		Value any
		Next  *node
	}
	cycle := new(node)
	cycle.Next = cycle
	q := tasktest.New(t, nil)
	for i, args := range []*node{nil, cycle, {Value: math.NaN()}, {Value: func() {}}} {
		_, err := task.New[*node]("a").Send(t.Context(), q, args)
		if !strings.HasPrefix(fmt.Sprint(err), `task "a": cannot encode the arguments: `) || len(q.Jobs()) > 0 {
			t.Errorf("case %d: %v, and %d jobs", i, err, len(q.Jobs()))
		}
	}
}

func TestWorkerRunsOnlyArgumentsThatItUnderstands(t *testing.T) {
	h := addingMux().Handler()
	const postponed, rejected = "postponed", "rejected"
	cases := [][2]string{
		{``, "0"}, {" \n", "0"}, {`{}`, "0"}, {`{"a":1}`, "1"}, {" {\"b\":2, \"a\":1}\n", "3"},
		{`{"a":1,"c":1}`, postponed}, {`{"a":"1"}`, postponed}, {`{"a":1.5}`, postponed}, {`{"a":1`, rejected},
		{`{"a":1} {"a":2}`, rejected}, {`{"a":1}}`, rejected}, {`null`, rejected}, {`[1,2]`, rejected}, {"\xff", rejected},
	}
	// Each body follows each other one, because a body must not affect the next job.
	for _, before := range cases {
		for _, c := range cases {
			clienttest.Run(t, h, &client.Message{Tag: "add", Body: []byte(before[0])})
			got := clienttest.Run(t, h, &client.Message{Tag: "add", Body: []byte(c[0])})
			ended := string(got.Result)
			if errors.Is(got.Err, task.ErrCannotRun) {
				ended += got.Outcome.String()
			}
			if ended != c[1] {
				t.Errorf("%q after %q: %v with the result %q, %v", c[0], before[0], got.Outcome, got.Result, got.Err)
			}
		}
	}
}

func TestFirstMiddlewareIsOutermost(t *testing.T) {
	var calls []string
	named := func(name string) func(client.Handler) client.Handler {
		return func(next client.Handler) client.Handler {
			return func(ctx context.Context, d *client.Delivery) error {
				calls = append(calls, name)
				return next(ctx, d)
			}
		}
	}
	mux := addingMux()
	mux.Use(named("a"), named("b"))
	mux.Use(named("c"))
	got := clienttest.Run(t, mux.Handler(), &client.Message{Tag: "add"})
	if !slices.Equal(calls, []string{"a", "b", "c"}) || !got.HasResult {
		t.Errorf("the calls are %v, and the report is %+v", calls, got)
	}
}

func TestDeliveryWorksOutsideOfAJob(t *testing.T) {
	d := task.Delivery(t.Context())
	if err := d.SaveCheckpoint(t.Context(), []byte("x")); err != nil || d.Attempt != 1 {
		t.Errorf("attempt %d, %v", d.Attempt, err)
	}
}
