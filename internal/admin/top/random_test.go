package top

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// The screen fits the terminal for any keys and any terminal size, while the broker goes down and comes back.
func TestAnyKeysInAnyTerminal(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	var mu sync.Mutex // polls run concurrently with key presses
	answers := rand.New(rand.NewPCG(seed, 1))
	roll := func(n int) int {
		mu.Lock()
		defer mu.Unlock()
		return answers.IntN(n)
	}
	ask := func(ctx context.Context, q Question) (*Look, error) {
		switch roll(10) {
		case 0:
			<-ctx.Done()
			return nil, ctx.Err()
		case 1:
			return nil, errors.New("STORE_FAILED: \x1b[2J")
		case 2:
			return nil, client.ErrGroupNotFound
		}
		l, err := shop(ctx, q)
		if roll(5) == 0 && err == nil {
			l.Backlog, l.Leases, l.Sessions = nil, nil, nil
		}
		return l, err
	}
	keys := []string{
		"up", "down", "pgup", "pgdown", "home", "end", "enter", "enter", "esc", "tab", "backspace", "1", "2", "3", "s", "S", "/", " ", "?", "ä", "x", "世",
	}
	first := true
	asks := func(ctx context.Context, q Question) (*Look, error) {
		if first {
			first = false
			return shop(ctx, q)
		}
		return ask(ctx, q)
	}
	watch(t, Options{Group: []string{"", "billing"}[r.IntN(2)]}, asks, func(v *viewer) {
		for range 1000 {
			switch r.IntN(10) {
			case 0:
				v.give(tea.WindowSizeMsg{Width: 1 + r.IntN(200), Height: 1 + r.IntN(60)})
			case 1:
				v.pass(time.Duration(r.IntN(5000)) * time.Millisecond)
			default:
				v.press(keys[r.IntN(len(keys))])
			}
		}
	})
}
