package httpapi

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

type event struct{ name, id, data string }

var eventForm = regexp.MustCompile(`^event: (output|restart|cut|end)\nid: (\d+-\d+(?:-end)?)\ndata: (\{[^\r\n]*\})\n\n$`)

var commentForm = regexp.MustCompile(`^: keep-alive\n(id: \d+-\d+\n)?\n$`)

// events parses a stream, and checks each event against the OpenAPI file.
func (r *response) events() (list []event) {
	r.t.Helper()
	for block := range strings.SplitAfterSeq(r.want(200).body, "\n\n") {
		if block == "" || commentForm.MatchString(block) {
			continue
		}
		found := eventForm.FindStringSubmatch(block)
		if found == nil {
			r.t.Fatalf("%.200q is not an event", block)
		}
		e := event{found[1], found[2], found[3]}
		if schema := map[string]string{"output": "OutputEvent", "end": "EndEvent"}[e.name]; schema != "" {
			must(r.t, checkSchema(schema, e.data))
		}
		list = append(list, e)
	}
	return list
}

// wantEvents checks the data of all events. That of the event "end" must contain the last text.
func wantEvents(t *testing.T, events []event, want ...string) {
	t.Helper()
	same := slices.EqualFunc(events, want, func(e event, data string) bool {
		return e.data == data || e.name == "end" && strings.Contains(e.data, data)
	})
	if !same {
		t.Fatalf("got %v, want %v", events, want)
	}
}

// emit returns a handler that emits each part after a pause. The part "retry" ends the first attempt.
func emit(pause time.Duration, parts ...string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		for _, part := range parts {
			if time.Sleep(pause); part != "retry" {
				_ = d.Emit([]byte(part)) // the reader's checks notice a loss
			} else if d.Attempt == 1 {
				return client.ErrPostpone(time.Second)
			}
		}
		time.Sleep(pause)
		return d.SetResult([]byte("done"))
	}
}

func TestOutput(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x") + "/output"
		following := w.begin("GET " + path)
		// Each pause has a keep-alive, also within the character é.
		defer w.work(emit(20*time.Second, "caf\xc3", "\xa9", "\n\nevent: end\r\ndata: {}\n\n", "\xff", "\xe2\x82"))()
		r := <-following
		events := r.events()
		wantEvents(t, events, `{"text":"caf"}`, `{"text":"é"}`, `{"text":"\n\nevent: end\r\ndata: {}\n\n"}`,
			`{"text_base64":"/w=="}`, `{"text_base64":"4oI="}`, `"ending":"done","result":"done"`)
		if n := strings.Count(r.body, ": keep-alive"); n < 7 || n > 8 {
			t.Errorf("there are %d comments in 2 minutes", n)
		}
		if !strings.HasSuffix(events[0].id, "-3") || !strings.HasSuffix(events[1].id, "-5") {
			t.Errorf("the ids are not byte offsets: %v", events)
		}
		wantEvents(t, w.do("GET "+path, "Last-Event-ID: "+events[3].id).events(), `{"text_base64":"4oI="}`, `"result":"done"`)

		time.Sleep(2 * time.Minute) // the broker frees the output
		wantEvents(t, w.do("GET "+path).events(), `"output_incomplete":true`)
		wantEvents(t, w.do("GET "+path, "Last-Event-ID: "+events[4].id).events(), `"result":"done"`)
		for _, id := range []string{"x", "1", "1-x", "1-99999999", "-1-1", "-end"} {
			w.do("GET "+path, "Last-Event-ID: "+id).want(400, "Last-Event-ID")
		}
	})
}

// By the HTML standard, each empty line sets the client's last event id to the latest id of the same connection.
func TestKeepAliveLeavesTheLastEventIDUnchanged(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		id := w.post(jobs+"/messages", "x").want(201).field("id")
		defer w.work(emit(40*time.Second, "a", "b", "c"))()
		time.Sleep(41 * time.Second)
		job, err := client.ParseMessageID(id)
		must(t, err)
		var lastID string
		_, _ = w.admin.FollowFrom(t.Context(), client.JobRef{Topic: "jobs", ID: job}, client.OutputPosition{}, func(c client.Chunk) error {
			lastID = fmt.Sprintf("%d-%d", c.Start.Token, len(c.Data))
			return io.EOF
		})
		r := w.do("GET "+jobs+"/messages/"+id+"/output", "Last-Event-ID: "+lastID)
		wantEvents(t, r.events(), `{"text":"b"}`, `{"text":"c"}`, `"result":"done"`)
		if !strings.HasPrefix(r.body, ": keep-alive") {
			t.Fatalf("the stream does not begin with a comment: %q", r.body)
		}
		idOfConnection := ""
		for block := range strings.SplitSeq(strings.TrimSuffix(r.body, "\n\n"), "\n\n") {
			if _, rest, ok := strings.Cut(block, "\nid: "); ok {
				idOfConnection, _, _ = strings.Cut(rest, "\n")
			}
			if strings.Contains(block, "\ndata: ") {
				lastID = idOfConnection
			} else if idOfConnection != lastID {
				t.Errorf("%q changes the last event id from %q to %q", block, lastID, idOfConnection)
			}
		}
	})
}

func TestOutputOfANewAttempt(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x") + "/output"
		following := w.begin("GET " + path)
		defer w.work(emit(time.Second, "a\xc3", "retry", "\xa9"))()
		events := (<-following).events()
		wantEvents(t, events, `{"text":"a"}`, `{}`, `{"text":"a"}`, `{"text":"é"}`, `"ending":"done"`)
		wantEvents(t, w.do("GET "+path, "Last-Event-ID: "+events[0].id).events(), `{}`, `{"text":"aé"}`, `"done"`)
		wantEvents(t, w.do("GET "+path, "Last-Event-ID: "+events[1].id).events(), `{"text":"aé"}`, `"done"`)
	})
}

func TestLongOutputIsDividedBetweenCharacters(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		want := strings.Repeat("€", 50_000)
		defer w.work(emit(time.Second, want))()
		got, events := "", w.do("GET "+w.send("x")+"/output").events()
		for _, e := range events[:len(events)-1] {
			var data outputEvent
			must(t, json.Unmarshal([]byte(e.data), &data))
			if got += data.Text; len(data.Text) > maxEventBytes {
				t.Errorf("an event has %d bytes", len(data.Text))
			}
		}
		if got != want {
			t.Errorf("got %d bytes, want %d", len(got), len(want))
		}
	})
}

func TestOutputOfADeadJob(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(obey)()
		wantEvents(t, w.do("GET "+w.send("reject")+"/output").events(), `"ending":"dead","error":"no such model"`)
		wantEvents(t, w.do("GET "+w.send("huge")+"/output").events(), `"ending":"done","result_lost":true,"error":"it is too large"`)
	})
}

func TestOutputWithoutALeader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		following := w.begin("GET " + w.send("x") + "/output")
		stop := w.work(emit(4*time.Second, "a", "b"))
		time.Sleep(5 * time.Second)
		w.loseLeader()
		time.Sleep(time.Second)
		w.down.Store(false)
		wantEvents(t, (<-following).events(), `{"text":"a"}`, `{"text":"b"}`, `"done"`)
		stop()

		following = w.begin("GET " + w.send("x") + "/output")
		w.loseLeader()
		wantEvents(t, (<-following).after(2*keepAliveEvery).events())
	})
}

func TestEventSourceSurvivesAnOutageAndStops(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const accept = "Accept: text/event-stream"
		line := "GET " + w.send("x") + "/output"
		w.loseLeader()
		w.do(line, accept).want(200, ": unavailable\nretry: 1000\n")
		w.do(line).want(503)
		w.down.Store(false)
		defer w.work(emit(time.Second, "Å"))()
		r := w.do(line, accept)
		if got := r.header.Get("Content-Type"); got != "text/event-stream; charset=utf-8" {
			t.Errorf("the content type is %s", got)
		}
		events := r.events()
		wantEvents(t, events, `{"text":"Å"}`, `"done"`)
		wantEvents(t, w.do(line, accept, "Last-Event-ID: "+events[0].id).events(), `"done"`)
		w.do(line, accept, "Last-Event-ID: "+events[1].id).want(204)
	})
}

func TestReadersLearnAtOnceThatOutputIsCut(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		raw, err := w.http.Do(w.newRequest("GET "+path+"/output", nil))
		must(t, err)
		defer raw.Body.Close()
		began := time.Now()
		defer w.work(func(ctx context.Context, d *client.Delivery) error {
			_ = d.Emit(make([]byte, protocol.MaxOutputBytes))
			time.Sleep(time.Second)
			_ = d.Emit([]byte("x")) // this is beyond the limit
			<-ctx.Done()
			return nil
		})()
		lines := bufio.NewScanner(raw.Body)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() && lines.Text() != "event: cut" && time.Since(began) < 2*time.Second {
		}
		if lines.Text() != "event: cut" || time.Since(began) > 2*time.Second {
			t.Errorf("after %v, the stream has %.50q", time.Since(began), lines.Text())
		}
		w.do("GET "+path).want(200, `"state":"running"`, `"output_cut":true`)
	})
}
