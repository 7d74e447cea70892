package httpapi

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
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

func TestReusedKeyWithAnotherTagIsRefused(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(obey)()
		const key, wait = "Idempotency-Key: order-17", jobs + "/messages?wait=5s"
		w.post(wait+"&tag=shop.bill", "17", key).want(200, "17")
		w.post(wait+"&tag=shop.bill", "17", key).want(200, "17").wantDuplicate(true)
		w.post(wait+"&tag=shop.refund", "17", key).want(422, "key_reused", "another tag:", notStored)
		w.post(wait, "18", key).want(422, "another body and tag:")
		w.post(wait+"&tag=shop.refund&unique_key=order-17", "17").want(200, "17")
		w.wantStored(1)

		const delayed = "Idempotency-Key: delayed"
		w.post(jobs+"/messages?delay=1m&tag=shop.bill", "17", delayed).want(201)
		for range 2 { // before and after the message is due
			w.post(wait+"&tag=shop.refund", "17", delayed).want(422)
			w.post(jobs+"/messages?tag=shop.bill", "17", delayed).want(200).wantDiffers("")
			time.Sleep(time.Minute)
		}
	})
}

// wantDiffers checks the field "differs", whose parts want separates by spaces.
func (r *response) wantDiffers(want string) *response {
	r.t.Helper()
	var answer struct{ Differs []string }
	must(r.t, json.Unmarshal([]byte(r.body), &answer))
	if got := strings.Join(answer.Differs, " "); got != want {
		r.t.Errorf("%s: differs in %q, want %q", r.what, got, want)
	}
	return r
}

func TestDuplicateWithoutWaitSaysWhatDiffers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("shop", "send,look topic:jobs")
		w.addUser("sender", "send topic:jobs", "look group:*")
		const key, send = "Idempotency-Key: k", jobs + "/messages?tag="
		w.post(send+"bill", "17", key, as("shop")).want(201).wantDiffers("")
		w.post(send+"bill", "17", key, as("shop")).want(200).wantDiffers("")
		w.post(send+"refund", "17", key, as("shop")).want(200).wantDiffers("tag")
		w.post(send+"bill", "18", key, as("shop")).want(200).wantDiffers("body")
		w.post(send+"refund", "18", key, as("shop")).want(200, `"duplicate":true`).wantDiffers("body tag")
		w.post(send+"refund&unique_key=k", "18", as("shop")).want(200).wantDiffers("")
		w.post(send+"refund", "18", key, as("sender")).want(200).wantDiffers("")
		w.wantStored(1)
	})
}

func TestDuplicateWithoutWaitSucceedsIfItCannotBeCompared(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const key, send = "Idempotency-Key: k", jobs + "/messages"
		w.send("first", key)
		w.restart()
		w.badDisk.Store(true)
		w.post(send, "second", key).want(200).wantDiffers("")
		w.badDisk.Store(false)
		w.post(send, "second", key).want(200).wantDiffers("body")
		w.front.Hold(brokertest.ToBroker, protocol.OpPeek)
		w.post(send, "second", key).want(200).wantDiffers("").after(time.Second)
	})
}

func TestTopicWithOneJobPerKeyComparesOnlyTheKey(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateTopicWith(t.Context(), "reports", client.TopicOptions{Queues: 1, UniqueUntil: client.UniqueUntilEnded}))
		const target = "/v1/topics/reports/messages?wait=1s"
		id := w.post(target, "first", "Idempotency-Key: k").want(202).field("id")
		w.post(target+"&tag=other", "second", "Idempotency-Key: k").want(202, id).wantDuplicate(true)
		w.post("/v1/topics/reports/messages?tag=other", "second", "Idempotency-Key: k").want(200, id).wantDiffers("")
	})
}

func TestKeyFollowsTheRuleOfItsTag(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		must(t, w.admin.CreateTopicWith(t.Context(), "reports", client.TopicOptions{Queues: 1}))
		must(t, plumbing.SetUniqueRules(t.Context(), w.admin, "reports", []plumbing.UniqueRule{{Tag: "joined", Until: protocol.UniqueUntilEnded}}))
		const target = "/v1/topics/reports/messages?wait=1s&tag="
		id := w.post(target+"joined", "first", "Idempotency-Key: a").want(202).field("id")
		w.post(target+"joined", "second", "Idempotency-Key: a").want(202, id).wantDuplicate(true)
		w.post(target+"plain", "first", "Idempotency-Key: b").want(202)
		w.post(target+"plain", "second", "Idempotency-Key: b").want(422)
	})
}

func TestQuotesAreRemovedOnlyFromTheKeyInTheHeader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("ada", "send topic:jobs")
		send := func(query string, headers ...string) *response {
			return w.post(jobs+"/messages"+query, "x", append(headers, as("ada"))...)
		}
		send("?unique_key=%22k%22").want(201)
		send("", `Idempotency-Key: "k"`).want(201)
		send("?unique_key=k").want(200)

		send("", `Idempotency-Key: "a\"b"`).want(201)
		send("", `Idempotency-Key: a"b`).want(200)
		send("?unique_key=a%22b", `Idempotency-Key: "a\"b"`).want(200)
		send("", `Idempotency-Key: ""`).want(400, "empty")
		w.wantStored(3)
	})
}

func TestCancelNeedsNoRightToLook(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.addUser("shop", "send,cancel topic:jobs")
		w.do("POST "+w.send("x", as("shop"))+"/cancel", as("shop")).want(200)
	})
}

func TestDuplicateOfARescheduledOrRecalledMessage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const key, wait = "Idempotency-Key: k", jobs + "/messages?wait=5s"
		id, err := client.ParseDelayedID(w.post(jobs+"/messages?delay=1m", "alice asks", key).field("delayed_id"))
		must(t, err)
		moved, err := w.admin.Reschedule(t.Context(), "jobs", id, time.Hour, time.Time{})
		must(t, err)
		w.post(wait, "bob asks", key).want(422)
		w.post(wait, "alice asks", key).want(202, "delayed")
		_, err = clienthook.Of(w.admin).Recall(t.Context(), "jobs", moved.ID)
		must(t, err)
		w.post(wait, "alice asks", key).want(202, "ready").wantDuplicate(false) // the recall has freed the key
	})
}

func TestOnlyARepetitionOfADamagedMessageGetsItsResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(emit(0))()
		const key, wait = "Idempotency-Key: k", jobs + "/messages?wait=5s"
		w.post(wait, "alice asks", key).want(200, "done")
		filler := make([]byte, 3<<20)
		rand.Read(filler)
		for range 6 { // the broker's memory no longer has the message
			w.post("/v1/topics/other/messages?create=true", string(filler)).want(201)
		}
		w.damage("alice asks")
		w.post(wait, "bob asks", key).want(422, "key_reused")
		w.post(wait, "alice asks", key).want(200, "done").wantDuplicate(true)
	})
}

func TestOnlyARepetitionOfADeletedMessageGetsItsResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stop := w.work(func(_ context.Context, d *client.Delivery) error {
			if d.Tag() == "silent" {
				return nil
			}
			return d.SetResult([]byte("secret"))
		})
		const key, silentKey, wait = "Idempotency-Key: k", "Idempotency-Key: s", jobs + "/messages?wait=5s"
		job := w.post(wait, "ada asks", key).want(200, "secret").header.Get("Location")
		w.post(wait+"&tag=silent", "ada asks", silentKey).want(204)
		stop()
		wantChecks := func() {
			t.Helper()
			w.do("GET " + job).want(404)
			w.post(wait, "eve asks", key).want(422, "key_reused", "another body:")
			w.post(wait+"&tag=other", "ada asks", key).want(422, "key_reused", "another tag:")
			w.post(jobs+"/messages", "eve asks", key).want(200).wantDiffers("body")
			w.post(wait, "ada asks", key).want(200, "secret").wantDuplicate(true)
			w.do("GET "+job+"/result").want(200, "secret")
			w.post(wait+"&tag=silent", "eve asks", silentKey).want(422, "key_unchecked", notStored)
		}
		must(t, w.admin.UpdateTopicWith(t.Context(), "jobs", client.TopicOptions{MaxAge: time.Second}))
		time.Sleep(time.Minute)
		wantChecks()

		// The segment of the message goes too, so the result is now a copy.
		must(t, w.admin.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1, MaxAge: time.Second}))
		filler := make([]byte, 3<<20)
		rand.Read(filler)
		for range 6 {
			w.post("/v1/topics/other/messages", string(filler)).want(201)
		}
		time.Sleep(4 * time.Minute)
		w.restart()
		if w.stores("ada asks") {
			t.Fatal("the segment of the message is not deleted")
		}
		wantChecks()
	})
}

// stores reports whether one of the broker's files has a text.
func (w *world) stores(text string) (found bool) {
	must(w.t, filepath.WalkDir(w.dir, func(path string, _ fs.DirEntry, err error) error {
		data, _ := os.ReadFile(path) // a directory has no data
		found = found || bytes.Contains(data, []byte(text))
		return err
	}))
	return found
}

func TestLostIndexEntryIsReportedAndSharesNoResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stop := w.work(emit(0))
		const key, wait = "Idempotency-Key: k", "/messages?wait=5s"
		job := w.send("alice asks", key)
		w.post(jobs+wait, "alice asks", key).want(200, "done")
		// At startup, the broker loads the index block at the group's cursor, so the job must be in another block.
		w.post(jobs+"/batches", strings.Repeat("{}\n", 300)).want(200)
		w.post(jobs+wait, "last").want(200, "done")
		stop()
		w.restart()
		w.badIndex.Store(true)
		w.post(jobs+wait, "bob asks", key).want(503, "being repaired")
		w.do("GET "+job).want(200, `"unreadable":`)
		w.badIndex.Store(false)
		w.post(jobs+wait, "bob asks", key).want(422)
	})
}

func TestOutageOfTheDiskInvitesARetryAndSharesNoResult(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stop := w.work(emit(0))
		const key, wait = "Idempotency-Key: k", jobs + "/messages?wait=5s"
		job := w.send("alice asks", key)
		w.post(wait, "alice asks", key).want(200, "done")
		stop()
		w.restart()
		w.badDisk.Store(true)
		w.do("GET "+job+"/result?wait=5s").want(503, "input/output error")
		w.post(wait, "bob asks", key).want(503, "input/output error")
		w.badDisk.Store(false)
		w.do("GET "+job+"/result").want(200, "done")
	})
}

// damage changes the first byte of a text in the broker's files.
func (w *world) damage(text string) {
	must(w.t, filepath.WalkDir(w.dir, func(path string, _ fs.DirEntry, err error) error {
		data, _ := os.ReadFile(path) // a directory has no data
		if at := bytes.Index(data, []byte(text)); at >= 0 {
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			must(w.t, err)
			defer f.Close()
			_, err = f.WriteAt([]byte{^text[0]}, int64(at))
			return err
		}
		return err
	}))
}
