package httpapi

import (
	"testing"
	"time"
)

func TestReplacingSendCanBeRepeated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const edit = jobs + "/messages?unique_key=mail&replace=true&delay=1h"
		first := w.post(edit, "first", "Idempotency-Key: 1").want(201).field("id")
		w.post(edit, "second").want(201).wantDuplicate(false)
		w.post(edit, "third", "Idempotency-Key: 2").want(201)
		w.post(edit, "first", `Idempotency-Key: "1"`).want(201, first)
		time.Sleep(16 * time.Minute)
		w.post(edit, "last").want(201) // only a new record makes the broker forget
		w.post(edit, "first", "Idempotency-Key: 1").want(422, "key_reused", notStored)
		time.Sleep(61 * time.Minute)
		w.wantStored(1)
		defer w.work(obey)()
		w.post(jobs+"/messages?unique_key=mail&replace=true&wait=5s", "now").want(200, "now")
	})
}

func TestReplacingSendNeedsItsOwnKeys(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post(jobs+"/messages?replace=true", "x", "Idempotency-Key: k").want(400, "needs the parameter unique_key")
		w.post(jobs+"/messages?replace=true&unique_key=k", "x", "Idempotency-Key: k").want(400, "identifies the request")
		w.post(jobs+"/messages?replace=yes&unique_key=k", "x").want(400, "true or false")
		w.wantStored(0)
	})
}

func TestLineOfABatchReplaces(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.post(jobs+"/batches", `{"unique_key":"k","delay":"1h"}`+"\n"+`{"unique_key":"k","delay":"1s","replace":true}`).want(200, `"failed":0`)
		time.Sleep(2 * time.Second)
		w.wantStored(1)
	})
}

func TestReplacingBatchCanBeRepeated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const batch = `{"unique_key":"j","delay":"1h","replace":true}` + "\n" + `{"unique_key":"k","delay":"1h","replace":true}`
		w.post(jobs+"/batches", batch, "Idempotency-Key: 1").want(200, `"failed":0`)
		w.post(jobs+"/messages?unique_key=k&replace=true&delay=1m", "last").want(201)
		w.post(jobs+"/batches", batch, "Idempotency-Key: 1").want(200, `"failed":0`)
		time.Sleep(2 * time.Minute)
		w.wantStored(1)
		time.Sleep(time.Hour)
		w.wantStored(2)
		w.post(jobs+"/messages", "x").want(201) // only a new record makes the broker forget
		w.post(jobs+"/batches", batch, "Idempotency-Key: 1").want(422, "key_reused")
	})
}

func TestReusedIdempotencyKeyLosesNoEdit(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const edit = jobs + "/messages?unique_key=mail&replace=true&delay=1s"
		w.post(edit, "first", "Idempotency-Key: 1").want(201)
		defer w.work(obey)()
		w.post(edit+"&wait=5s", "second", "Idempotency-Key: 1").want(200, "second")
	})
}

func TestReusedIdempotencyKeyLosesNoEditOfTheTagOrTheKeys(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for _, change := range []string{"", "&tag=urgent", "&key=ada", "&order_key=ada"} {
			w.post(jobs+"/messages?unique_key=mail&replace=true"+change, "same", "Idempotency-Key: 1").want(201)
		}
		w.wantStored(4)
	})
}
