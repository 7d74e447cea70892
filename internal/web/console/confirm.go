package console

import (
	"crypto/rand"
	"errors"
	"net/url"
	"slices"
	"sync"
)

// The page asks before an action on many jobs. The console remembers what it has counted for that question, and gives the
// page a ticket. An action that comes with the ticket takes no other job, however long the question was open.

// The oldest tickets end beyond these limits. A job takes 16 bytes.
const (
	maxTickets    = 100
	maxTicketJobs = 2 << 20
)

type ticket struct {
	name    string
	counted any
	jobs    uint64
}

// tickets holds the open questions of the process, oldest first.
var tickets struct {
	sync.Mutex
	list []ticket
}

// newTicket remembers counted, which takes the memory of the given number of jobs.
func newTicket(counted any, jobs uint64) (name string) {
	tickets.Lock()
	defer tickets.Unlock()
	total := jobs
	for _, t := range tickets.list {
		total += t.jobs
	}
	for len(tickets.list) >= maxTickets || len(tickets.list) > 0 && total > maxTicketJobs {
		total -= tickets.list[0].jobs
		tickets.list = slices.Delete(tickets.list, 0, 1)
	}
	name = rand.Text()
	tickets.list = append(tickets.list, ticket{name, counted, jobs})
	return name
}

// ticketOf returns what was counted for the parameter "ticket". The result is nil if the request has none, like that of a
// script.
func ticketOf[T any](q url.Values) (*T, error) {
	if !q.Has("ticket") {
		return nil, nil
	}
	tickets.Lock()
	defer tickets.Unlock()
	for _, t := range tickets.list {
		if counted, fits := t.counted.(*T); fits && t.name == q.Get("ticket") {
			return counted, nil
		}
	}
	return nil, badRequest{errors.New("the broker no longer knows which jobs you have confirmed, so it has stopped: press the button again")}
}

// endTicket frees the memory of a request's ticket.
func endTicket(q url.Values) {
	tickets.Lock()
	defer tickets.Unlock()
	tickets.list = slices.DeleteFunc(tickets.list, func(t ticket) bool { return t.name == q.Get("ticket") })
}
