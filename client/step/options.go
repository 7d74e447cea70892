package step

import (
	"time"

	"github.com/leasemq/leasemq/client/task"
)

// Option configures a step. Retries and KeepOpen reject the job if they do not apply to their step.
type Option func(*settings)

type settings struct {
	timeout  time.Duration
	retries  *int
	keepOpen bool
	isTry    bool
	send     []task.SendOption
}

func settingsOf(options []Option) (s settings) {
	for _, o := range options {
		o(&s)
	}
	return s
}

// Timeout limits Receive, Call, Gather and All to d from when the step first began, as in Wait. The children that have not
// ended by then are cancelled. In Try, it cancels the context of each call of the function after d, not
// counting the time in which Delivery.Book waits.
func Timeout(d time.Duration) Option { return func(s *settings) { s.timeout = passedIfNegative(d) } }

// Retries allows the function of Try n retries, from 0 to 253. It replaces the task's limit, but not the group's.
func Retries(n int) Option { return func(s *settings) { s.retries = &n } }

// KeepOpen has the broker accept signals after the Timeout of Receive, for a later step to read.
func KeepOpen() Option { return func(s *settings) { s.keepOpen = true } }

// With applies options such as task.Priority to the children. A child cannot have a delay or a unique key. It has its
// parent's priority, unless an option or its task states one, it has an order key, or its topic has no priorities.
func With(options ...task.SendOption) Option {
	return func(s *settings) { s.send = append(s.send, options...) }
}

// passedIfNegative keeps the result of time.Until for a past deadline from meaning that there is no time-out.
func passedIfNegative(timeout time.Duration) time.Duration {
	if timeout < 0 {
		return time.Millisecond
	}
	return timeout
}
