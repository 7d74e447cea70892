package replica

import (
	"cmp"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// version11 is like version10, but its cluster has agreed on format 11. It also holds what writeVersion11 leaves.
const version11 = "testdata/version11.zip"

// writeVersion11 leaves a suspended job with a saved value, a signal and an open child.
func (s *story) writeVersion11(prefix string) {
	t, name := s.t, prefix+"steps"
	s.createJobs(name, client.TopicOptions{Queues: 1}, client.GroupOptions{}, &client.Message{})
	session, err := s.Register(s.ctx, name, client.RegisterOptions{})
	must(t, err)
	batch, err := session.Pop(s.ctx, client.PopOptions{Topic: name})
	must(t, err)
	d := batch.Deliveries[0]
	_, _, err = clienthook.Of(d).ChangeSteps(s.ctx, []plumbing.StepChange{
		{Op: protocol.SaveValue, Name: "first", Value: []byte("kept")}, {Op: protocol.BeginGather, Name: "g"},
		{Op: protocol.AddChild, Name: "g", Child: &client.Message{Topic: name}}, {Op: protocol.AwaitChildren, Name: "g"},
	})
	must(t, err)
	_, err = s.Signal(s.ctx, client.JobRef{ID: d.ID}, "ok", []byte("yes"))
	must(t, err)
	_, err = session.ChangeInvisible(s.ctx, []client.Change{{Delivery: d, Cause: client.CauseSuspended}})
	must(t, cmp.Or(err, session.Close(s.ctx)))
}

func TestDirectoriesOfVersion11(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := openArchive(t, version11, func(x *node) { x.wantKinds(codec.TypeStep) })
		for _, prefix := range []string{"old-", "new-"} {
			s.wantVersion9(prefix)
			s.wantVersion10(prefix)
			list, err := s.ListSteps(s.ctx, client.StepsOptions{Group: prefix + "steps", Topic: prefix + "steps"})
			got := ""
			for _, x := range list.Steps {
				got += fmt.Sprintf("%s %s %s,", x.Kind, x.State, x.Value)
			}
			if err != nil || got != "run done kept,gather open ,child open ,signal done yes," {
				t.Errorf("the job in %ssteps has the steps %q: %v", prefix, got, err)
			}
		}
		s.wantEqualNodes()
	})
}
