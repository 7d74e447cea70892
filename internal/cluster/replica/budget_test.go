package replica

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const tokensPerMinute = 90_000

// provider refuses a call that would bring the tokens of the last minute above its limit.
type provider struct {
	mu         sync.Mutex
	calls      []providerCall
	numRefused int
}

type providerCall struct {
	at     time.Time
	tenant string
	tokens int
	waited time.Duration // since its job was sent
}

func (p *provider) call(c providerCall) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tokensSince(c.at.Add(-time.Minute))+c.tokens > tokensPerMinute {
		p.numRefused++
		return
	}
	p.calls = append(p.calls, c)
}

func (p *provider) tokensSince(from time.Time) (tokens int) {
	for _, c := range p.calls {
		if !c.at.Before(from) {
			tokens += c.tokens
		}
	}
	return tokens
}

func TestAClusterOfAnOlderFormatRefusesBudgets(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.wantFormat(15)
		must(t, s.Client.CreateGroupWith(s.ctx, "calls", client.GroupOptions{}))
		ofKey := client.KeyLimit{Running: new(5), Budget: 9, BudgetPer: time.Minute}
		ofGroup := client.GroupOptions{KeyBudget: 9, KeyBudgetPer: time.Minute}
		for what, err := range map[string]error{
			"a key":   s.Client.SetKeyLimit(s.ctx, "calls", "a", ofKey),
			"a group": s.Client.UpdateGroupWith(s.ctx, "calls", ofGroup),
		} {
			if !errors.Is(err, client.ErrUnsupported) || !strings.Contains(err.Error(), "version 0.13") {
				t.Errorf("the budget of %s: %v", what, err)
			}
		}
		if keys, err := s.Client.Keys(s.ctx, "calls"); err != nil || len(keys) > 0 {
			t.Errorf("the key has got a part of its limits: %+v, %v", keys, err)
		}
	})
}

// sendPrompts sends jobs whose bodies have their tokens, their latency on the way to the provider, and the time.
func (s *story) sendPrompts(rnd *rand.Rand, tenant string, n int) {
	var jobs []*client.Message
	for range n {
		body := fmt.Append(nil, 100+rnd.IntN(7901), rnd.IntN(300), time.Now().UnixMilli())
		jobs = append(jobs, &client.Message{OrderKey: tenant, Body: body})
	}
	_, err := s.producer.SendBatch(s.ctx, topic, jobs)
	must(s.t, err)
}

// handlePrompt books an estimate that is too high, calls the provider, and corrects its booking.
func (p *provider) handlePrompt(ctx context.Context, d *client.Delivery) error {
	var tokens, latencyMs int
	var sentMs int64
	body, _ := d.Body()
	if _, err := fmt.Sscan(string(body), &tokens, &latencyMs, &sentMs); err != nil {
		return err
	}
	booking, err := d.Book(ctx, min(tokens+500, 8000))
	if err != nil {
		return err
	}
	time.Sleep(time.Duration(latencyMs) * time.Millisecond)
	p.call(providerCall{time.Now(), d.OrderKey(), tokens, time.Since(time.UnixMilli(sentMs))})
	time.Sleep(time.Duration(tokens) * time.Millisecond)
	return booking.Correct(ctx, tokens)
}

func TestTenantsStayWithinAProvidersLimitThroughARestartAndAFailOver(t *testing.T) {
	t.Parallel()
	const numLarge, handlers, small = 7, 16, "small"
	minutes := testsize.Choose(6, 8, 60)
	tell(t, nil, func(t *testing.T, s *story) {
		rnd, p := testsize.Rand(t), new(provider)
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{
			Budget: tokensPerMinute, BudgetPer: time.Minute, Fair: true,
			Heartbeat: 3 * time.Second, SessionTimeout: 30 * time.Second,
		}))
		for tenant := range numLarge {
			s.sendPrompts(rnd, strconv.Itoa(tenant), 10*minutes)
		}
		ctx, stop := context.WithCancel(s.ctx)
		var working sync.WaitGroup
		for range 2 {
			consumer := s.dial(s.connect).Consumer("g", topic, client.ConsumerOptions{Workers: handlers / 2, NoWill: true})
			working.Go(func() { _ = consumer.Run(ctx, p.handlePrompt) })
		}
		began := time.Now()
		for minute := range minutes {
			time.Sleep(time.Until(began.Add(time.Duration(minute)*time.Minute + s.rnd.upTo(20*time.Second))))
			switch minute % 6 {
			case 1:
				s.losePower(s.nodes...)
			case 3:
				leader := s.awaitLeader()
				leader.kill()
				s.awaitSuccessor(leader)
			}
			s.heal()
			s.sendPrompts(rnd, small, 1)
		}
		time.Sleep(time.Until(began.Add(time.Duration(minutes) * time.Minute)))
		p.mu.Lock()
		used := float64(p.tokensSince(began)) / float64(minutes*tokensPerMinute)
		p.mu.Unlock()
		time.Sleep(90 * time.Second)
		stop()
		working.Wait()

		numSmall, longest := 0, time.Duration(0)
		for _, c := range p.calls {
			if c.tenant == small {
				numSmall, longest = numSmall+1, max(longest, c.waited)
			}
		}
		t.Logf("%d calls have used %.1f %% of the budget, and the small tenant has waited at most %v",
			len(p.calls), 100*used, longest)
		if p.numRefused > 0 || used < 0.85 {
			t.Errorf("%d calls were refused, and %.1f %% of the budget was used", p.numRefused, 100*used)
		}
		if numSmall < minutes || longest > 90*time.Second {
			t.Errorf("%d of the small tenant's %d jobs have run, after at most %v", numSmall, minutes, longest)
		}
	})
}

func TestABudgetIsRefusedDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		for _, rules := range []client.GroupOptions{
			{Budget: 9, BudgetPer: time.Second}, {KeyBudget: 9, KeyBudgetPer: time.Second}, {BudgetPer: time.Minute},
		} {
			refusal, _ := errors.AsType[*client.StatusError](s.UpdateGroupWith(s.ctx, "g", rules))
			if refusal == nil || refusal.Status != client.StatusUnsupported {
				t.Errorf("a budget in the old format: %v", refusal)
			}
		}
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{Budget: -1, KeyBudget: -1}))
		s.send("job")
		_, err := s.pop(s.register(s.Client))[0].Book(s.ctx, 100)
		must(t, err)
		s.wantFormat(previousFormat)
	})
}
