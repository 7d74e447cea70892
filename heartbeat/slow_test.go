package heartbeat

import "testing"

// The broker excuses a suspect when it asks its connections. Any time may pass before it ends the session.
func TestSlowTimeDoesNotCountWhileASessionIsASuspect(t *testing.T) {
	s := newStory(t)
	l, r := s.start(1, "a"), s.registry
	seenMs := l.LastSeen()
	nowMs := seenMs + 100
	r.AddSlow(l.timeoutMs - 101)
	if silent, _ := r.Advance(nowMs, 1<<20, nil); len(silent) != 0 {
		t.Fatal("the session is a suspect before its timeout")
	}
	r.AddSlow(100)
	if silent, _ := r.Advance(nowMs, 1<<20, nil); len(silent) != 1 {
		t.Fatal("the session is no suspect after its timeout")
	}
	l.Excuse(r.SlowMs())
	r.AddSlow(2 * l.timeoutMs)
	if _, silent := r.Silent(l, nowMs); silent {
		t.Error("slow time that could not be excused ends the session")
	}
}

func TestSlowTimeAloneEndsNoSession(t *testing.T) {
	s := newStory(t)
	l, r := s.start(1, "a"), s.registry
	r.AddSlow(2 * l.timeoutMs)
	if _, silent := r.Silent(l, l.LastSeen()); silent {
		t.Error("the session is silent, although Expire could not notice a heartbeat at this lease clock")
	}
	if _, silent := r.Silent(l, l.LastSeen()+1); !silent {
		t.Error("the session is not silent after the lease clock has moved")
	}
}
