package replica

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestLastReplacementRunsAfterKillsOfTheLeader(t *testing.T) {
	for _, delay := range []time.Duration{time.Minute, 5 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.eventually("the format rises", time.Minute, func() bool { return s.first.format() == codec.NewestFormat })
				last := s.replaceThroughKills(delay)
				time.Sleep(delay + 5*time.Second)
				session, runs := s.register(s.Client), map[string]int{}
				for jobs := s.pop(session); len(jobs) > 0; jobs = s.pop(session) {
					for _, d := range jobs {
						body, err := d.Body()
						must(t, err)
						if runs[string(body)]++; runs[string(body)] > 1 {
							t.Errorf("%s was stored twice", body)
						}
					}
					s.ack(session, jobs)
				}
				if runs[last] != 1 || delay == time.Minute && len(runs) != 1 {
					t.Errorf("%s was stored last, and these jobs have run: %v", last, runs)
				}
				s.wantEqualNodes()
			})
		})
	}
}

// replaceThroughKills lets several senders replace one key while leaders die. It returns the body that was stored last.
func (s *story) replaceThroughKills(delay time.Duration) (last string) {
	const senders = 8
	each, kills := testsize.Choose(30, 30, 1250), testsize.Choose(3, 3, 20)
	type stored struct {
		body     string
		position uint64
	}
	results := make(chan stored)
	var running sync.WaitGroup
	defer running.Wait()
	for sender := range senders {
		running.Go(func() {
			p := s.Producer(client.ProducerOptions{})
			for i := range each {
				body := fmt.Sprint(sender, "-", i)
				sent, err := p.Send(s.ctx, &client.Message{Topic: topic, UniqueKey: "k", Replace: true, Delay: delay, Body: []byte(body)})
				if err != nil || sent.Duplicate {
					s.t.Errorf("%s: %+v", body, sent)
				}
				_, position := codec.MessageID(sent.ID).Birth()
				results <- stored{body, position}
			}
		})
	}
	var newest stored
	for _, lot := range testsize.Rand(s.t).Perm(senders * each) {
		if x := <-results; x.position > newest.position {
			newest = x
		}
		if lot < kills {
			leader := s.awaitLeader()
			leader.kill()
			s.awaitSuccessor(leader)
			s.heal()
		}
	}
	return newest.body
}
