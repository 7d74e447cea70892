package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
)

// isSalted reports whether an id has random digits.
func isSalted(id client.MessageID) bool { return id.String()[9] != '0' }

func TestFirstMessageOfANewClusterHasRandomDigits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, nil)
		for c.leader() == nil {
			time.Sleep(time.Millisecond)
		}
		sent, err := c.dial(c.connect).Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: topic})
		if err != nil || !isSalted(sent.ID) {
			t.Errorf("the id is %v: %v", sent.ID, err)
		}
	})
}

func TestFailedJobsAndHoldupsAreReportedAfterAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("crashes")
		for range 3 { // each session fences the previous one, and the last one pops nothing
			session, err := s.Register(s.ctx, "g", client.RegisterOptions{ConsumerID: "w"})
			must(t, err)
			if rows, _ := s.Backlog(s.ctx, client.BacklogFilter{Group: "g"}); len(rows) == 0 || rows[0].Ready > 0 {
				s.pop(session)
			}
		}
		time.Sleep(5 * time.Second)
		s.failOvers(func() {
			rows, err := s.Backlog(s.ctx, client.BacklogFilter{Group: "g"})
			must(t, err)
			listed, err := s.CancelRetrying(s.ctx, "g", client.RetryQuery{}, client.BulkOptions{DryRun: true})
			if err != nil || listed.Matched != 1 || rows[0].Ready != 1 || rows[0].Suspects != 1 {
				t.Fatalf("%d jobs are listed, with the error %v; backlog: %+v", listed.Matched, err, rows[0])
			}
		})
	})
}
