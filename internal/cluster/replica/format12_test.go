package replica

import (
	"cmp"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// version12 is like version11, but its cluster has agreed on format 12. It also holds what writeVersion12 leaves.
const version12 = "testdata/version12.zip"

// writeVersion12 leaves two jobs with a saved failure and a repeated signal. The first was retried from a step, and the
// second has finished.
func (s *story) writeVersion12(prefix string) {
	t, name := s.t, prefix+"recovery"
	s.createJobs(name, client.TopicOptions{Queues: 1}, client.GroupOptions{}, &client.Message{}, &client.Message{})
	session, err := s.Register(s.ctx, name, client.RegisterOptions{})
	must(t, err)
	batch, err := session.Pop(s.ctx, client.PopOptions{Topic: name, Max: 2})
	must(t, err)
	for _, d := range batch.Deliveries {
		_, err = s.SignalWithKey(s.ctx, client.JobRef{ID: d.ID}, "chat", "1", []byte("hello"))
		must(t, err)
		_, _, err = clienthook.Of(d).ChangeSteps(s.ctx, []plumbing.StepChange{
			{Op: protocol.SaveFailure, Name: "charge", Value: []byte("declined")}, {Op: protocol.AwaitSignal, Name: "turn", Key: "chat"},
			{Op: protocol.SaveValue, Name: "last"},
		})
		must(t, err)
	}
	s.ack(session, batch.Deliveries[1:])
	_, err = session.ChangeInvisible(s.ctx, []client.Change{{Delivery: batch.Deliveries[0], Cause: client.CauseReject}})
	must(t, cmp.Or(err, admin.RetryFromStep(s.ctx, s.Client, client.JobRef{ID: batch.Deliveries[0].ID}, "last"), session.Close(s.ctx)))
}

func TestDirectoriesOfVersion12(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version12, func(x *node) { x.wantKinds(codec.TypeBackup) })
		const first = "signal done hello,run closed declined,wait done hello,"
		for _, name := range []string{"old-recovery", "new-recovery"} {
			for offset, want := range []string{first + "rewind done ,", first + "run done ,"} {
				list, err := s.ListSteps(s.ctx, client.StepsOptions{Group: name, Topic: name, Offset: uint64(offset)})
				got := ""
				for _, x := range list.Steps {
					got += fmt.Sprintf("%s %s %s,", x.Kind, x.State, x.Value)
				}
				if err != nil || got != want {
					t.Errorf("job %d in %s has the steps %q: %v", offset, name, got, err)
				}
			}
		}
	})
}
