package client

import (
	"context"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// A consumer makes a missing group by its profile, and leaves one alone that exists.
func TestProfileOfAConsumer(t *testing.T) {
	handler := func(context.Context, *Delivery) error { return nil }
	for name, answers := range map[string][]protocol.Status{
		"it exists":               nil,
		"it is missing":           {protocol.OK},
		"somebody else makes it":  {protocol.GroupExists},
		"the first attempt fails": {protocol.StoreFull, protocol.OK},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				s := stageFor(t, b, ConsumerOptions{Create: true, Profile: "jobs"})
				s.by[protocol.OpCreateGroup] = make(chan request, 10)
				s.starts(func(ctx context.Context) error { return s.k.Run(ctx, handler) })
				for _, status := range answers {
					r := s.expect(sessions, nil)
					if r.Flags&protocol.FlagCreate != 0 {
						t.Error("the registration would make a group with other rules")
					}
					s.p.refuse(r, protocol.GroupNotFound, "")
					var m protocol.GroupRequest
					r = s.expect(protocol.OpCreateGroup, &m)
					if m.Name != "g" || m.Rules != protocol.Profiles[0].Rules {
						t.Errorf("got %+v", m)
					}
					if status == protocol.OK {
						s.p.answer(r, status, nil)
					} else {
						s.p.refuse(r, status, "")
					}
				}
				s.register(77)
				s.quiet(protocol.OpCreateGroup)
				ok(t, s.stop())
			})
		})
	}
}

func TestUnknownProfile(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{Profile: "job"})
		err := s.k.Run(t.Context(), func(context.Context, *Delivery) error { return nil })
		if wantErr(t, err, ErrInvalid); !strings.Contains(err.Error(), "there are jobs") {
			t.Errorf("got %v", err)
		}
		s.quiet(sessions)
	})
}
