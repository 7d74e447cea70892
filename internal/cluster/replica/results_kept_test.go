package replica

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

// finishAndDelete runs a job with the tag "own" in a new topic and group, and has retention delete its message.
func (s *story) finishAndDelete(name string) client.JobRef {
	s.createJobs(name, client.TopicOptions{}, client.GroupOptions{}, &client.Message{Tag: "own"})
	session, d := s.takeJob(name)
	must(s.t, d.SetResult([]byte("secret")))
	s.ack(session, []*client.Delivery{d})
	must(s.t, s.UpdateTopicWith(s.ctx, name, client.TopicOptions{MaxAge: time.Second}))
	s.eventually("the message is deleted", time.Minute, func() bool {
		_, err := s.FindJob(s.ctx, client.JobRef{ID: d.ID})
		return errors.Is(err, client.ErrMessageNotFound)
	})
	return client.JobRef{Topic: name, ID: d.ID, Tag: "own"}
}

func TestResultsGetTheirOriginAndTheirTimeWithTheUpgradeAndKeepThemInAFailOver(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		early, anHour := s.finishAndDelete("early"), client.GroupOptions{KeepResults: time.Hour}
		if end, err := s.Wait(s.ctx, early); !errors.Is(err, client.ErrResultLost) {
			t.Errorf("a result of the old format: %+v, %v", end, err)
		}
		refusal, _ := errors.AsType[*client.StatusError](s.UpdateGroupWith(s.ctx, "early", anHour))
		if refusal == nil || refusal.Status != client.StatusUnsupported {
			t.Errorf("the rule in the old format: %v", refusal)
		}
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.leadWith(s.nodes[1])
		s.eventually("the format rises", time.Minute, func() bool { return s.nodes[1].format() == codec.NewestFormat })
		job := s.finishAndDelete("late")
		must(t, s.UpdateGroupWith(s.ctx, "late", anHour))
		must(t, s.UpdateGroupWith(s.ctx, "early", client.GroupOptions{KeepResults: time.Second}))
		must(t, s.UpdateGroupWith(s.ctx, "early", anHour))
		s.nodes[1].kill()
		s.awaitSuccessor(s.nodes[1])
		if end, err := s.Wait(s.ctx, job); err != nil || string(end.Result) != "secret" {
			t.Errorf("with its own tag: %+v, %v", end, err)
		}
		job.Tag, early.Tag = "other", ""
		for _, gone := range []client.JobRef{job, early} {
			if end, err := s.Wait(s.ctx, gone); !errors.Is(err, client.ErrMessageNotFound) {
				t.Errorf("%+v: %+v, %v", gone, end, err)
			}
		}
	})
}
