package httpapi

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func (r *response) wantDuplicate(want bool) *response {
	r.t.Helper()
	if got := r.header.Get("Leasemq-Duplicate") == "true"; got != want {
		r.t.Errorf("%s: marked as a duplicate: %v, want %v", r.what, got, want)
	}
	return r
}

func TestReusedKeyDoesNotReturnAnotherResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(obey)()
		const key, wait = "Idempotency-Key: k", jobs + "/messages?wait=5s"
		w.post(wait, "alice asks", key).want(200, "alice asks").wantDuplicate(false)
		w.post(wait, "alice asks", key).want(200, "alice asks").wantDuplicate(true)
		id := w.post(jobs+"/messages", "bob asks", key).want(200).wantDuplicate(true).field("id")
		w.post(wait, "bob asks", key).want(422, "key_reused", `"id":"`+id, notStored).wantDuplicate(true)
		w.post(wait+"&unique_key=k", "bob asks").want(200, "alice asks").wantDuplicate(true)
		w.wantStored(1)

		const delayed = "Idempotency-Key: delayed"
		w.post(jobs+"/messages?delay=1m", "alice asks", delayed).want(201)
		w.post(wait, "bob asks", delayed).want(422)
		w.post(wait, "alice asks", delayed).want(202).wantDuplicate(true)
		time.Sleep(time.Minute)
		w.post(wait, "bob asks", delayed).want(422)
	})
}

func TestTopicWithOneJobPerKeyComparesOnlyTheKey(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateTopicWith(t.Context(), "reports", client.TopicOptions{Queues: 1, UniqueUntil: client.UniqueUntilEnded}))
		const target = "/v1/topics/reports/messages?wait=1s"
		id := w.post(target, "first", "Idempotency-Key: k").want(202).field("id")
		w.post(target, "second", "Idempotency-Key: k").want(202, id).wantDuplicate(true)
	})
}

func TestQuotedKeyIsTheSameKeyThroughAnUpgrade(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		send := func(query string, headers ...string) *response {
			return w.post(jobs+"/messages"+query, "x", append(headers, as("ada"))...)
		}
		w.mixed.Store(true)
		send("", `Idempotency-Key: "old"`).want(201)
		send("?unique_key=%22old%22").want(200) // this is the key that version 0.4 sends
		w.mixed.Store(false)
		send("", `Idempotency-Key: "old"`).want(200)

		send("", `Idempotency-Key: "a\"b"`).want(201)
		send("", `Idempotency-Key: a"b`).want(200)
		send("?unique_key=a%22b", `Idempotency-Key: "a\"b"`).want(200)
		send("", `Idempotency-Key: ""`).want(400, "empty")
		w.wantStored(2)
	})
}
