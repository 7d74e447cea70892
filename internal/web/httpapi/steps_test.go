package httpapi

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/protocol"
)

func TestSignalsAnswerByTheStateOfTheJob(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		defer w.work(step.Handler(func(ctx context.Context, d *client.Delivery) error {
			step.Wait[string](ctx, "late", time.Second)
			by, err := step.Wait[string](ctx, "approved", 0)
			if err != nil {
				return err
			}
			return d.SetResult([]byte(by))
		}))()
		job := w.post(jobs+"/messages?unique_key=order:7", "").want(201).header.Get("Location")
		w.do("GET "+job+"/result?wait=3s").want(202, `"state":"suspended"`, `"step":"approved"`)
		w.do("GET "+job).want(200, `"state":"suspended"`, `"step":"approved"`)

		w.post(job+"/signals/late", "1").want(409, "too_late")
		w.post(job+"/signals/approved", "yes").want(400, "must be JSON")
		w.post(job+"/signals/approved", strings.Repeat("1", protocol.MaxStepValueBytes+1)).want(413, "larger than 256 KiB")
		w.post(job+"/signals/other", "").want(201, `"duplicate":false`)
		w.post(job+"/signals/other", "2").want(200, `"duplicate":true`)
		w.post(job+"/signals/other?key=k", "3").want(201)
		w.post(job+"/signals/other?key=k", "4").want(200, `"duplicate":true`)
		w.post(job+"/signals/other?key="+strings.Repeat("k", 256), "5").want(400, "the limit is 255")
		w.post(jobs+"/keys/unknown/signals/approved", "1").want(404, "message_not_found")
		w.post(jobs+"/keys/order:7/signals/approved", `"ann"`).want(201)
		w.do("GET "+job+"/result?wait=3s").want(200, "ann")
		w.post(job+"/signals/approved", "1").want(410, "job_ended")
		w.do("GET "+job+"/steps").want(200, `"state":"timed_out"`, `"key":"k"`, `"unread":true,"value":"3"`, `"signal":"approved"`)

		delayed := w.post(jobs+"/messages?delay=1h", "").want(201).field("id")
		w.do("GET "+jobs+"/messages/"+delayed+"/steps").want(200, `{"steps":[]}`)
		w.post(jobs+"/messages/"+delayed+"/signals/approved", "1").want(503, "too_early")
		w.post(jobs+"/groups/g/messages/"+delayed+"/signals/approved", "1").want(503, "too_early")
	})
}

func TestASignalNeedsItsOwnRight(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		job := w.post(jobs+"/messages", "").want(201).header.Get("Location")
		w.addUser("sender", "send topic:jobs")
		w.addUser("approver", "signal topic:jobs")
		w.post(job+"/signals/approved", "1", as("sender")).want(403)
		w.post(job+"/signals/approved", "1", as("approver")).want(201)
		w.do("GET "+job+"/steps", as("approver")).want(403)
		w.addUser("reader", "look topic:jobs")
		w.do("GET "+job+"/steps", as("reader")).want(403, "group")
	})
}

func TestAListOfStepsCutsValuesOnlyIfTheyAreLargeInTotal(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		job, value := w.post(jobs+"/messages", "").want(201).header.Get("Location"), strings.Repeat("1", protocol.MaxStepValueBytes)
		w.post(job+"/signals/s", value).want(201)
		w.do("GET "+job+"/steps").want(200, value)
		for i := range maxStepValuesBytes / len(value) {
			w.post(fmt.Sprint(job, "/signals/s?key=", i), value).want(201)
		}
		w.do("GET "+job+"/steps").want(200, fmt.Sprintf(`"value":%q,"value_bytes":%d`, value[:cutStepValueBytes], len(value)))
	})
}
