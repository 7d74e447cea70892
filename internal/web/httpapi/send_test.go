package httpapi

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

const notStored = `"stored":"no"`

func TestSendAndShow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const query = "?tag=t&key=k&order_key=o&unique_key=u&property=a=1&property=b=x%3Dy&invisible=2m&start_within=1h"
		first := w.post(jobs+"/messages"+query, "héllo\n").want(201, `"duplicate":false`)
		path := first.header.Get("Location")
		if path != jobs+"/groups/g/messages/"+first.field("id") {
			t.Errorf("the location is %s", path)
		}
		w.do("GET "+path).want(200, `"tag":"t"`, `"key":"k"`, `"order_key":"o"`, `"unique_key":"u"`, `"a":"1"`, `"b":"x=y"`,
			`"120000"`, `"3600000"`, `"body":"héllo\n"`, `"group":"g","state":"waiting"`)
		w.post(jobs+"/messages", "again", "Idempotency-Key: u").want(200, `"duplicate":true`, first.field("id"))
		w.post(jobs+"/messages?unique_key=u", "again", "Idempotency-Key: u").want(200)
		w.wantStored(1)

		w.do("GET "+w.send("\xff\x00")).want(200, `"body_base64":"/wA="`)
		w.do("GET "+w.send("")).want(200, `"body":""`)
		long := strings.Repeat("0123456789", 3000)
		chunked := w.roundTrip(w.newRequest("POST "+jobs+"/messages", io.MultiReader(strings.NewReader(long)))).want(201)
		w.do("GET "+chunked.header.Get("Location")).want(200, `"`+long+`"`)
	})
}

func TestSendsKeepTheTraceContext(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
		const header = "traceparent: " + parent
		for _, c := range []struct {
			query   string
			headers []string
			want    map[string]string
		}{
			{"", []string{header}, map[string]string{"traceparent": parent}},
			{"?property=p=1", []string{header, "tracestate: a=b", "tracestate: c=d"},
				map[string]string{"p": "1", "traceparent": parent, "tracestate": "a=b,c=d"}},
			{"?property=traceparent=own", []string{header, "tracestate: a=b"}, map[string]string{"traceparent": "own"}},
			{"", []string{"traceparent: <script>", "tracestate: a=b"}, nil},
			{"", []string{header, header}, nil},
			{"?property=p=" + strings.Repeat("p", 8<<10), []string{header, "tracestate: a=" + strings.Repeat("b", 9<<10)},
				map[string]string{"p": strings.Repeat("p", 8<<10)}},
		} {
			path := w.post(jobs+"/messages"+c.query, "x", c.headers...).want(201).header.Get("Location")
			var got struct{ Properties map[string]string }
			must(t, json.Unmarshal([]byte(w.do("GET "+path).want(200).body), &got))
			if !maps.Equal(got.Properties, c.want) {
				t.Errorf("%.40s with %.80q: the properties are %.80q", c.query, c.headers, got.Properties)
			}
		}
		var batch struct{ Results []struct{ ID string } }
		must(t, json.Unmarshal([]byte(w.post(jobs+"/batches", "{}\n{}\n", header).want(200).body), &batch))
		for i := range 2 {
			w.do("GET "+jobs+"/messages/"+batch.Results[i].ID).want(200, parent)
		}
	})
}

func TestTopicsAndPriorities(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post("/v1/topics/new/messages", "x").want(404, "topic_not_found", "create=true", notStored)
		w.post("/v1/topics/new/messages?create=false", "x").want(404)
		w.post("/v1/topics/new/messages?create=true", "x").want(201)
		w.post("/v1/topics/new/messages?priority=high", "x").want(400, "priorities", notStored)
		w.post("/v1/topics/urgent/messages?priority=high&create=true", "x").want(201)
		w.post("/v1/topics/levels/messages?priority=normal&create=true", "x").want(201)
		w.do("GET "+w.post("/v1/topics/levels/messages?priority=high", "x").want(201).header.Get("Location")).want(200, `"high"`)
	})
}

func TestDelayedSend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		due := time.Now().Add(time.Hour).UTC()
		for _, query := range []string{"delay=1h", "at=" + url.QueryEscape(due.In(time.FixedZone("", 7200)).Format(time.RFC3339))} {
			r := w.post(jobs+"/messages?"+query, "x").want(201)
			for _, id := range []string{r.field("id"), r.field("delayed_id")} {
				w.do("GET "+jobs+"/messages/"+id).want(200, `"state":"delayed"`, `"due":"`+due.Format("2006-01-02T15:04"))
				w.do("GET "+jobs+"/messages/"+id+"/result").want(202, `"state":"delayed"`)
			}
			w.do("POST "+r.header.Get("Location")+"/cancel").want(200, "[]")
			w.do("GET "+r.header.Get("Location")+"/result").want(409, `"ending":"cancelled"`)
		}
	})
}

func TestANegativeDelayMeansNow(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		sent := w.post(jobs+"/messages?delay=-1s", "x").want(201)
		w.do("GET "+sent.header.Get("Location")).want(200, `"state":"queued"`)
	})
}

func TestBadSends(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for query, says := range map[string]string{
			"uniqe_key=1":                    "did you mean unique_key?",
			"zzzzzzzz=1":                     "this route has tag, key",
			"unique_key=":                    "empty",
			"tag=a&tag=b":                    "given 2 times",
			"tag=a;key=b":                    "cannot be parsed",
			"tag=%zz":                        "cannot be parsed",
			"delay=soon":                     "delay is invalid",
			"start_within=-1s":               "start_within is invalid",
			"delay=400d":                     "",
			"delay=1s&at=2030-01-01":         "cannot be combined",
			"at=":                            "at is invalid",
			"at=2000-01-01T18:00:00+02:00":   "%2B",
			"priority=urgent":                "high, normal or low",
			"create=yes":                     "true or false",
			"property=x":                     "NAME=VALUE",
			"property=a=1&property=a=2":      "twice",
			"wait=6m":                        "at most 5m",
			"wait=":                          "wait is invalid",
			"group=g":                        "needs the parameter wait",
			"wait=1s&group=no%0D%0Asuch:%20": "group name",
		} {
			w.post(jobs+"/messages?"+query, "x").want(400, says, notStored).after(0)
		}
		w.post(jobs+"/messages?unique_key=a", "x", "Idempotency-Key: b").want(400, "different unique keys")
		w.post(jobs+"/messages", "x", "Idempotency-Key: ").want(400, "empty")
		w.post(jobs+"/messages?tag="+strings.Repeat("t", 256), "x").want(413, notStored)
		w.post(jobs+"/messages?"+strings.Repeat("property=a=1&", 65), "x").want(413, notStored)
		w.post("/v1/topics/a%0D%0ASet-Cookie:x/messages?create=true", "x").want(400, "topic name")
		w.post(jobs+"/messages", "x", "Content-Encoding: gzip").want(415, notStored)
		w.post(jobs+"/batches", "{}", "Content-Encoding: gzip").want(415, notStored)
		for _, target := range []string{"/", jobs, jobs + "/message", jobs + "//messages", "/v1/topics/x/../jobs/messages"} {
			w.post(target, "x").want(404, "route_not_found", notStored)
		}
		if r := w.do("GET "+jobs+"/messages").want(405, "method_not_allowed"); r.header.Get("Allow") != "POST" {
			t.Errorf("Allow is %q", r.header.Get("Allow"))
		}
		w.wantStored(0)
	})
}

func TestSizeOfBodies(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		most := strings.Repeat("x", 16<<20)
		w.post(jobs+"/messages", most).want(201)
		w.post(jobs+"/messages", most+"x").want(413, "16 MiB", notStored)
		w.roundTrip(w.newRequest("POST "+jobs+"/messages", rand.Reader)).want(413, "16 MiB", notStored) // it never ends
		w.roundTrip(w.newRequest("POST "+jobs+"/messages", io.LimitReader(rand.Reader, 4<<20+1))).want(413, "as stored")
		w.post(jobs+"/batches", most[:8<<20+1]).want(413, "8 MiB")
		w.wantStored(1)
		if !w.api.bodies.TryAcquire(budgetBytes) {
			t.Error("the requests have not released their memory")
		}
	})
}

func TestBatch(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		lines := `{"body":"a","unique_key":"u"}` + "\n\n" + `{"body":{"n":1},"tag":"t"}` + "\n" + `{"body":"b","unique_key":"u"}` + "\n" +
			`{"body":"c","priority":"high"}` + "\n" + `{"body":"d","delay":"1h"}`
		r := w.post(jobs+"/batches", lines).want(200, `"failed":1`, `"line":5,"error":{"code":"invalid"`, notStored, "delayed_id")
		var answer struct {
			Results []struct {
				Line      int
				ID        string
				Duplicate bool
			}
		}
		must(t, json.Unmarshal([]byte(r.body), &answer))
		if x := answer.Results; len(x) != 5 || x[1].Line != 3 || !x[2].Duplicate || x[2].ID != x[0].ID {
			t.Fatalf("got %s", r.body)
		}
		w.do("GET "+jobs+"/messages/"+answer.Results[1].ID).want(200, `"offset":1`, `"body":"{\"n\":1}"`)
		w.wantStored(2)

		const good = `{"body":"x"}` + "\n"
		w.post(jobs+"/batches", good+`{"body":`+"\n"+good).want(400, "line 2", notStored)
		w.post(jobs+"/batches", good+`{"bodi":1}`).want(400, "line 2", "did you mean body?")
		w.post(jobs+"/batches", "").want(400, "empty")
		w.post(jobs+"/batches", good, "Idempotency-Key: k").want(400, "its own unique_key")
		w.post(jobs+"/batches?tag=t", good).want(400, "unknown parameter")
		w.post(jobs+"/batches", strings.Repeat(good, 4097)).want(413, "4096")
		w.post("/v1/topics/new/batches", good+good).want(404, "topic_not_found")
		w.wantStored(2)

		w.post(jobs+"/batches", strings.Repeat(good, 4096)).want(200, `"failed":0`, `"line":4096`)
		w.post("/v1/topics/new/batches?create=true", `[{"body":1},{"body":2}]`).want(200, `"failed":0`)
		w.wantStored(4098)
	})
}

func TestSendWithoutALeader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.down.Store(true) // before the first login
		w.post(jobs+"/messages", "x").want(503, "unavailable", notStored).after(brokerTime - redialEvery)
		w.post(jobs+"/batches", "{}").want(503, notStored).after(0)
		w.down.Store(false)
		path := w.send("x")

		w.loseLeader()
		time.AfterFunc(2*time.Second, func() { w.down.Store(false) })
		w.send("through an election")

		w.loseLeader()
		w.post(jobs+"/messages", "x").want(503, notStored).after(brokerTime)
		w.do("GET " + path).want(503).after(0)
		w.down.Store(false)
		time.Sleep(time.Minute)
		w.wantStored(2) // what was reported as not stored is not sent later
	})
}

func TestStoppedSiteTellsOnlyItsUsersWhy(t *testing.T) {
	const why = "a newer site has replaced it"
	simulate(t, func(t *testing.T, w *world) {
		w.down.Store(true) // before the first login
		w.post(jobs+"/messages", "x").want(503, errUnavailable.Message)
		w.down.Store(false)
		w.send("x")
		w.loseLeader()
		w.post(jobs+"/messages", "x").want(503, `"unavailable"`, why, notStored)
	}, func(o *Options) { o.WhyStopped = func() string { return why } })
}

func TestLostAnswerOfASend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.front.Drop(brokertest.ToClients, protocol.OpSend, 1)
		pending := w.begin("POST " + jobs + "/messages")
		w.loseLeader()
		w.down.Store(false)
		(<-pending).want(201) // the producer repeats it by itself
		w.wantStored(1)

		for i, target := range []string{"/messages?unique_key=u", "/batches"} {
			w.front.Drop(brokertest.ToClients, protocol.OpSend, 1)
			w.post(jobs+target, fmt.Sprintf(`{"body":%d}`, i)).want(504, `"stored":"unknown"`).after(brokerTime)
		}
		w.post(jobs+"/messages?unique_key=u", "x").want(200, `"duplicate":true`)
		w.wantStored(3)
	})
}

func TestUserLimits(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		must(t, admin.SetLimits(t.Context(), w.admin, "ada", admin.UserLimit{Number: protocol.LimitBytes, Value: 1024}))
		time.Sleep(2 * time.Second)
		w.send("x", as("ada"))
		time.Sleep(2 * time.Second)
		w.roundTrip(w.newRequest("POST "+jobs+"/messages", io.LimitReader(rand.Reader, 2<<10), as("ada"))).want(201)
		w.post(jobs+"/messages", "x", as("ada")).want(201).after(time.Second) // a short delay is waited out

		time.Sleep(2 * time.Second)
		w.roundTrip(w.newRequest("POST "+jobs+"/messages", io.LimitReader(rand.Reader, 60<<10), as("ada"))).want(201)
		r := w.post(jobs+"/messages", "x", as("ada")).want(429, "throttled", notStored)
		if got := r.header.Get("Retry-After"); got != "60" && got != "61" {
			t.Errorf("Retry-After is %s", got)
		}
		time.Sleep(2 * time.Minute)
		w.wantStored(4)

		w.addUser("bob", "send topic:jobs")
		must(t, admin.SetLimits(t.Context(), w.admin, "bob", admin.UserLimit{Number: protocol.LimitConnections, Value: 1}))
		defer w.dial("bob").Close()
		w.post(jobs+"/messages", "x", as("bob")).want(429, "limit_exceeded", notStored).after(0)
	})
}

func TestBatchTakesTheParametersOfASend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		at := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
		var answer struct{ Results []struct{ ID string } }
		r := w.post(jobs+"/batches", `[{"start_within":"1h"},{"at":"`+at+`"}]`).want(200, `"failed":0`)
		if json.Unmarshal([]byte(r.body), &answer); len(answer.Results) != 2 {
			t.Fatalf("got %s", r.body)
		}
		w.do("GET "+jobs+"/messages/"+answer.Results[0].ID).want(200, `"3600000"`)
		w.do("GET "+jobs+"/messages/"+answer.Results[1].ID).want(200, `"due":"`+at[:16])
		for _, body := range []string{`{"prompt":1}`, `{"id":1}`, `{"topic":"x"}`, "\xff", "\x1f\x8b", "PK\x03\x04", "{\x00}\x00"} {
			if r := w.post(jobs+"/batches", body).want(400); strings.Contains(r.body, "--") {
				t.Errorf("%q: the error advises a flag: %s", body, r.body)
			}
		}
	})
}
