package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
)

// failOvers calls check with a new leader that has followed the records, and with one that has replayed them.
func (s *story) failOvers(check func()) {
	old := s.awaitLeader()
	old.kill()
	s.awaitSuccessor(old)
	check()
	s.losePower(s.nodes...)
	s.heal()
	check()
}

func TestUsersSurviveAFailOver(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		logIn := func(user, password string) (*client.Client, error) {
			return client.Dial(s.ctx, "cluster", client.Options{
				Dialer: s.connect, Login: client.LoginAs(user, password), Logger: slog.New(slog.DiscardHandler),
			})
		}
		must(t, admin.AddUser(s.ctx, s.Client, "root", "first password", nil))
		root, err := logIn("root", "first password")
		must(t, err)
		defer root.Close()
		must(t, admin.AddUser(s.ctx, root, "reader", "old password", nil))
		must(t, admin.SetPassword(s.ctx, root, "reader", "new password"))
		s.failOvers(func() {
			if users, err := admin.Users(s.ctx, root); err != nil || len(users) != 2 {
				t.Fatalf("the users are %v, with the error %v", users, err)
			}
			if cl, err := logIn("reader", "old password"); err == nil {
				cl.Close()
				t.Fatal("the old password is accepted")
			}
			reader, err := logIn("reader", "new password")
			must(t, err)
			defer reader.Close()
			if err := admin.PurgeTopic(s.ctx, reader, topic); !errors.Is(err, client.ErrNotAllowed) {
				t.Fatalf("a user without rights gets %v", err)
			}
		})
	})
}

func TestDeadLettersSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("poison")
		session := s.register(s.Client)
		must(t, session.Reject(s.ctx, s.pop(session)[0], "no such account"))
		s.failOvers(func() {
			_, history, err := admin.ShowDead(s.ctx, s.Client, "g", s.firstID())
			must(t, err)
			if got := s.pop(s.register(s.Client)); len(got) > 0 || !strings.Contains(fmt.Sprintf("%+v", history), "no such account") {
				t.Fatalf("the group got %v, and the dead letter has the history %+v", got, history)
			}
		})
		_, err := s.RetryDead(s.ctx, "g", client.DeadQuery{}, client.DeadOptions{})
		must(t, err)
		if got := bodies(s.pop(s.register(s.Client))); got != "poison" {
			t.Errorf("after the retry the group got %q", got)
		}
	})
}

func (s *story) firstID() client.MessageID {
	peeked, err := s.Peek(s.ctx, topic, 0, 0, 1)
	must(s.t, err)
	return peeked.Messages[0].ID
}

// releaseWithCheckpoint leaves one ready job that has a checkpoint.
func (s *story) releaseWithCheckpoint(data string) {
	s.send("long job")
	session := s.register(s.Client)
	d := s.pop(session)[0]
	must(s.t, d.SaveCheckpoint(s.ctx, []byte(data)))
	must(s.t, session.Release(s.ctx, d, 0))
}

func TestCheckpointsSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.releaseWithCheckpoint("page 7")
		s.failOvers(func() {
			session := s.register(s.Client)
			got := s.pop(session)
			if len(got) != 1 || string(got[0].Checkpoint) != "page 7" {
				t.Fatalf("the group got %+v", got)
			}
			must(t, session.Release(s.ctx, got[0], 0))
		})
	})
}

func TestUniqueKeysSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		send := func() client.SendResult {
			r, err := s.Producer(client.ProducerOptions{}).Send(s.ctx, &client.Message{Topic: topic, UniqueKey: "order-1"})
			must(t, err)
			return r
		}
		first := send()
		s.failOvers(func() {
			if again := send(); !again.Duplicate || again.ID != first.ID {
				t.Fatalf("the message was stored as %+v, and again as %+v", first, again)
			}
		})
	})
}

func TestATimedPauseOfAKeySurvivesAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		const length = time.Minute
		end := time.Now().Add(length)
		must(t, s.PauseKeyFor(s.ctx, "g", "tenant", length))
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, OrderKey: "tenant"})
		must(t, err)
		session := s.register(s.Client)
		s.failOvers(func() {
			if len(s.pop(session)) > 0 {
				t.Fatalf("the job has started %v before the end of the pause", time.Until(end))
			}
		})
		time.Sleep(time.Until(end) + time.Second)
		if len(s.pop(session)) != 1 {
			t.Error("the job does not start after the pause")
		}
	})
}

func TestKeyLimitsSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{MaxPerKey: 1}))
		must(t, s.SetKeyLimit(s.ctx, "g", "tenant", client.KeyLimit{Running: new(2), PerSecond: client.NoKeyLimit}))
		for range 5 {
			_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, OrderKey: "tenant"})
			must(t, err)
		}
		session := s.register(s.Client)
		held := s.pop(session)
		s.failOvers(func() {
			if more := s.pop(session); len(held) != 2 || len(more) > 0 {
				t.Fatalf("a key with a limit of 2 has %d leases, and got %d more", len(held), len(more))
			}
			s.ack(session, held[:1])
			held = append(held[1:], s.pop(session)...)
		})
		if len(held) != 2 {
			t.Errorf("after the acks the key has %d leases", len(held))
		}
	})
}

func TestOffsetsAndClaimsSurviveAFailOver(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.CreateGroupWith(s.ctx, "readers", client.GroupOptions{Assigned: true, SessionTimeout: 20 * time.Second}))
		for range 3 {
			s.send("event")
		}
		session, err := s.Register(s.ctx, "readers", client.RegisterOptions{})
		must(t, err)
		join := func() client.OwnedQueue {
			share, err := session.JoinTopic(s.ctx, topic, client.JoinOptions{})
			if err != nil || len(share.Own) != 1 {
				t.Fatalf("the share is %+v, with the error %v", share, err)
			}
			return share.Own[0]
		}
		owned := join()
		commitNext := func() {
			owned.Offset++
			results, err := session.CommitOffsets(s.ctx, topic, []client.QueueOffset{{Claim: owned.Claim, Offset: owned.Offset}})
			must(t, err)
			must(t, results[0].Err)
		}
		commitNext()
		s.failOvers(func() {
			if got := join(); got.Claim != owned.Claim || got.Offset != owned.Offset {
				t.Fatalf("the member owns %+v, want %+v", got, owned)
			}
			commitNext()
		})
	})
}

func TestActionLogClaimsNoSuccessBeforeTheCommit(t *testing.T) {
	for name, leaves := range map[string]bool{"the client waits": false, "the client leaves": true} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				pinned := s.dial(s.first.connect)
				ctx, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
				defer cancel()
				s.net.isolate(s.first)
				go pinned.Producer(client.ProducerOptions{Create: true, RetryFor: -1}).Send(ctx, &client.Message{Topic: "implicit"})
				if err := pinned.CreateTopicWith(ctx, "explicit", client.TopicOptions{Queues: 1}); err == nil {
					t.Fatal("a leader without a majority has created a topic")
				}
				if leaves {
					pinned.Close()
				}
				time.Sleep(3 * time.Second)
				files, _ := filepath.Glob(filepath.Join(s.first.dir, "actions", "*"))
				logged, err := os.ReadFile(files[0])
				must(t, err)
				for _, name := range []string{"implicit", "explicit"} {
					if want := `"result":"unknown","topic":"` + name; !strings.Contains(string(logged), want) {
						t.Errorf("the action log lacks %s:\n%s", want, logged)
					}
				}
			})
		})
	}
}

// Its cleaner goes on while it closes its connections, which can take seconds.
func TestFormerLeaderDeletesNoSegment(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		s.fill(600)
		e, _ := s.first.serving()
		s.first.closing.Store(int64(time.Minute))
		s.net.isolate(s.first)
		s.awaitSuccessor(s.first)
		before := e.Log().Appended() // Adjust wakes the cleaner, which may append at once
		e.Adjust(broker.Adjustable{Retention: broker.Retention{Age: time.Second}})
		time.Sleep(30 * time.Second)
		if log := e.Log(); log.Appended() == before || log.First() != mmaplog.FirstPosition {
			t.Errorf("the log has grown by %d bytes, and begins at %d", log.Appended()-before, log.First())
		}
		s.first.closing.Store(0)
	})
}
