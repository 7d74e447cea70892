package httpapi

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// obey is a handler whose behavior depends on the job's body.
func obey(ctx context.Context, d *client.Delivery) error {
	body, _ := d.Body()
	switch string(body) {
	case "reject":
		return client.ErrReject("no such model")
	case "huge":
		clienthook.Of(d).DiscardResult("it is too large")
		return nil
	case "none":
		return nil
	case "slow":
		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return d.SetResult(body)
}

func TestResults(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(obey)()
		for _, x := range []struct {
			body   string
			status int
			says   string
		}{
			{"<script>\xff", 200, "<script>\xff"},
			{"", 200, ""},
			{"none", 204, ""},
			{"reject", 409, `"ending":"dead","error":"no such model"`},
			{"huge", 409, `"code":"result_lost"`},
		} {
			sent := w.post(jobs+"/messages?wait=30s", x.body).want(x.status, x.says).after(0)
			again := w.do("GET "+sent.header.Get("Location")+"/result").want(x.status, x.says)
			if again.body != sent.body || x.status == 200 && (sent.body != x.body || sent.header.Get("Content-Type") != "application/octet-stream") {
				t.Errorf("%q: got %q and %q", x.body, sent.body, again.body)
			}
			w.do("GET " + sent.header.Get("Location")).want(200)
		}
		w.post(jobs+"/messages?wait=30s&unique_key=u", "first").want(200, "first")
		w.post(jobs+"/messages?wait=30s&unique_key=u", "second").want(200, "first")
		w.post(jobs+"/messages?wait=30s&delay=5s", "later").want(200, "later").after(5 * time.Second)

		path := w.post(jobs+"/messages?wait=45s", "slow").want(202, `"state":"leased"`).after(45 * time.Second).header.Get("Location")
		w.do("GET "+path+"/result").want(202, `"state":"leased"`).after(0)
		w.do("GET "+path+"/result?wait=5m").want(200, "slow").after(15 * time.Second)
	})
}

func TestOpenJobHasTheReasonOfItsPostponement(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(func(context.Context, *client.Delivery) error {
			return fmt.Errorf("no such model yet: %w", client.ErrPostpone(time.Hour))
		})()
		w.post(jobs+"/messages?wait=5s", "x").want(202, `"holdup":"postponed","reason":"no such model yet`)
	})
}

func TestAReasonOutsideTheEnumOfHoldupHasItsOwnField(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, plumbing.PrepareStop(t.Context(), w.admin, time.Minute))
		defer w.work(func(context.Context, *client.Delivery) error { return nil })()
		w.post(jobs+"/messages?wait=5s", "x").want(202, `"state":"ready","holdup_cause":"drain"}`)
	})
}

func TestLongestWait(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post(jobs+"/messages?wait=5m", "x").want(202, `"state":"ready"`).after(maxWait)
		w.post("/v1/topics/unread/messages?create=true&wait=1s", "x").want(202, `"state":"ready"`).after(time.Second)
	})
}

func TestMessagesThatAreNotFound(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1}))
		path := w.send("x")
		for _, line := range []string{"GET %", "GET %/result", "GET %/output", "POST %/cancel"} {
			at := func(path string) string { return strings.Replace(line, "%", path, 1) }
			w.do(at(strings.Replace(path, "jobs", "other", 1))).want(404, "message_not_found")
			w.do(at(strings.Replace(path, "jobs", "none", 1))).want(404, "topic_not_found")
			w.do(at(jobs+"/messages/6553f100-0000000000000f80")).want(404, "message_not_found")
			w.do(at(jobs+"/messages/17")).want(400, "not a message id")
			w.do(at(path)+"?grop=g").want(400, "unknown parameter")
			if line != "GET %" {
				w.do(at(path)+"?group=none").want(404, "group_not_found")
			}
		}
		w.do("GET "+path+"/result").want(202, `"state":"ready"`)
	})
}

func TestDeletedMessagePointsToItsResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.UpdateTopicWith(t.Context(), "jobs", client.TopicOptions{MaxAge: 5 * time.Second}))
		must(t, w.admin.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1}))
		defer w.work(obey)()
		path := w.post(jobs+"/messages?wait=5s", "x").want(200).header.Get("Location")
		time.Sleep(time.Minute)
		w.do("GET "+path+"/result").want(200, "x")
		w.do("GET "+path).want(404, "message_not_found", "the message was deleted, but the job is done", "/result")
		if r := w.do("GET " + strings.Replace(path, "jobs", "other", 1)).want(404); strings.Contains(r.body, "deleted") {
			t.Errorf("another topic reports the job: %s", r.body)
		}
	})
}

func TestCancel(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(obey)()
		w.addGroup("h")
		path := w.send("slow")
		waiting := w.begin("GET " + path + "/result?wait=5m&group=g")
		w.do("POST "+path+"/cancel?group=g").want(200, `[{"group":"g","was":"running","cancelled":true}]`)
		(<-waiting).want(409, `"ending":"cancelled"`).after(0)
		w.do("POST "+path+"/cancel").want(200, `"cancelled":false,"ending":"cancelled"`, `{"group":"h","was":"waiting","cancelled":true}`)

		unread := w.post("/v1/topics/unread/messages?create=true", "x").header.Get("Location")
		w.do("POST "+unread+"/cancel").want(409, "no_group")
		w.front.Drop(brokertest.ToClients, protocol.OpCancel, 1)
		w.do("POST "+path+"/cancel").want(504, "outcome_unknown")
	})
}

func TestSendChecksItsWaitFirst(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("sender", "send topic:*")
		w.addUser("looker", "manage topic:*")
		must(t, w.admin.CreateGroupWith(t.Context(), "queues", client.GroupOptions{Assigned: true}))
		w.post(jobs+"/messages?wait=1s", "x", as("sender")).want(403, "look", notStored)
		w.post(jobs+"/messages?wait=1s", "x", as("looker")).want(403, "group", notStored)
		w.addGroup("h")
		w.post(jobs+"/messages?wait=1s", "x", as("root")).want(400, "name a group", notStored)
		for _, target := range []string{jobs + "/messages?", "/v1/topics/new/messages?create=true&"} {
			w.post(target+"wait=1s&group=g", "x", as("looker")).want(403, notStored)
			w.post(target+"wait=1s&group=none", "x", as("root")).want(404, "group_not_found", notStored)
			w.post(target+"wait=1s&group=queues", "x", as("root")).want(400, "assigned_group", notStored)
		}
		w.wantStored(0)
		w.post("/v1/topics/new/messages", "x", as("root")).want(404)
		w.post(jobs+"/messages?wait=1s&group=h", "x", as("root")).want(202)
	})
}

func TestWaitThatFailsAfterTheSend(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.front.Hold(brokertest.ToClients, protocol.OpSend)
		pending := w.begin("POST " + jobs + "/messages?wait=1m")
		w.addGroup("h") // the group becomes ambiguous after the check
		w.front.Pass(brokertest.ToClients, protocol.OpSend)
		(<-pending).want(202, `"state":"unknown"`, "name a group")

		pending = w.begin("POST " + jobs + "/messages?wait=1m&group=g")
		w.loseLeader()
		(<-pending).want(202, `"state":"ready"`, "no leader").after(time.Minute)
		w.wantStored(2)
	})
}

func TestWaitContinuesThroughAFailover(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		waiting := w.begin("POST " + jobs + "/messages?wait=1m")
		w.loseLeader()
		defer w.work(obey)()
		time.Sleep(3 * time.Second)
		w.down.Store(false)
		(<-waiting).want(200)
	})
}

func TestWaitEndsOnTimeAfterAFailover(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		waiting := w.begin("POST " + jobs + "/messages?wait=8s")
		time.Sleep(2 * time.Second)
		w.loseLeader()
		w.down.Store(false)
		if r := (<-waiting).want(202, `"state":"ready"`).after(8 * time.Second); r.field("message") != "" {
			t.Errorf("the wait reports a failure: %s", r.body)
		}
	})
}

func TestDisconnectEndsOnlyTheWait(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		ctx, cancel := context.WithTimeout(t.Context(), 125*time.Second)
		defer cancel()
		if _, err := w.http.Do(w.newRequest("POST "+jobs+"/messages?wait=5m&unique_key=u", strings.NewReader("x")).WithContext(ctx)); err == nil {
			t.Fatal("the request did not wait")
		}
		time.Sleep(time.Second)
		if n := w.stat("waits_parked"); n != 0 {
			t.Errorf("%d waits are left", n)
		}
		defer w.work(obey)()
		w.post(jobs+"/messages?wait=1s&unique_key=u", "y").want(200, "x")
	})
}

func TestShutdown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		result, sendAndWait := w.begin("GET "+path+"/result?wait=5m"), w.begin("POST "+jobs+"/messages?wait=5m")
		output := w.begin("GET " + path + "/output")
		w.front.Drop(brokertest.ToClients, protocol.OpSend, 1)
		unanswered := w.begin("POST " + jobs + "/messages")
		w.front.Pass(brokertest.ToClients, protocol.OpSend)
		w.front.Hold(brokertest.ToClients, protocol.OpSend)
		slow := w.begin("POST " + jobs + "/messages")

		var stopping sync.WaitGroup
		stopping.Go(w.api.Shutdown)
		defer stopping.Wait()
		(<-result).want(202, `"state":"ready"`, "shutting down").after(0)
		(<-sendAndWait).want(202, `"state":"ready"`).after(0)
		if r := (<-output).want(200).after(0); r.body != "" {
			t.Errorf("the stream has %q", r.body)
		}
		synctest.Wait()
		w.front.Pass(brokertest.ToClients, protocol.OpSend)
		(<-slow).want(201)
		(<-unanswered).want(504, `"stored":"unknown"`).after(finishTime)
	})
}

func TestLocationOutlivesASecondGroup(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.post(jobs+"/messages?wait=1s", "x").want(202).header.Get("Location")
		plain := w.send("z")
		w.addGroup("h")
		named := w.post(jobs+"/messages?wait=1s&group=h", "y").want(202).header.Get("Location")
		defer w.work(obey)()
		w.do("GET "+path+"/result?wait=1s").want(200, "x")
		w.do("GET "+plain+"/result?wait=1s").want(200, "z")
		wantEvents(t, w.do("GET "+path+"/output").events(), `"group":"g"`)
		w.do("GET " + named + "/result?wait=1s").want(202)
		w.do("GET "+named+"/result?wait=1s&group=g").want(200, "y")
		w.do("POST "+path+"/cancel").want(200, `{"group":"h","was":"waiting","cancelled":true}`)
	})
}

func TestLocationHidesAGroupFromUsersWhoMayNotLookAtIt(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("sender", "send topic:jobs")
		for user, wantGroup := range map[string]bool{"sender": false, "root": true} {
			if path := w.send("x", as(user)); strings.Contains(path, "/groups/g/") != wantGroup {
				t.Errorf("%s got the path %s", user, path)
			}
		}
	})
}

func TestAssignedGroupDoesNotMakeAWaitAmbiguous(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateGroupWith(t.Context(), "queues", client.GroupOptions{Assigned: true}))
		_, err := w.admin.Subscribe(t.Context(), "queues", "jobs", client.SubscribeOptions{})
		must(t, err)
		defer w.work(obey)()
		w.post(jobs+"/messages?wait=1s", "x").want(200, "x")
	})
}

func TestHangUpFreesTheWaitAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		path := w.send("x")
		for _, line := range []string{"GET " + path + "/result?wait=5m", "GET " + path + "/output", "POST " + jobs + "/messages?wait=5m"} {
			c := w.open(line + " HTTP/1.1\r\nHost: localhost\r\n\r\n")
			go io.Copy(io.Discard, c)
			synctest.Wait()
			before := w.stat("waits_parked")
			c.Close()
			synctest.Wait()
			if after := w.stat("waits_parked"); before != 1 || after != 0 {
				t.Errorf("%s: %d waits before the hang-up, and %d after it", line, before, after)
			}
		}
	})
}
