package client

import (
	"errors"
	"iter"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// Without the error, a list would be empty and a bulk change would report that no job matches.
func TestSelectingByTagIsUnsupportedAtAnOlderBroker(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		b.hello.Features = protocol.Features &^ protocol.FeatureListedTags
		c, p := b.client(Options{})
		letter := protocol.DeadLetter{Topic: "tasks", End: protocol.AttemptFailed}
		for tag, want := range map[string]error{"": nil, "mail": ErrUnsupported} {
			wait := going(func() error { return errorOfFirstEntry(c.DeadLetters(t.Context(), "g", DeadQuery{Tag: tag})) })
			p.answer(p.expect(protocol.OpListDead, nil), protocol.OK, &protocol.ListDeadAnswer{Rows: []protocol.DeadLetter{letter}})
			wantErr(t, wait(), want)

			wait = going(func() error { return errorOfFirstEntry(c.RetryingJobs(t.Context(), "g", RetryQuery{Tag: tag})) })
			p.answer(p.expect(protocol.OpListOpen, nil), protocol.OK, &protocol.ListOpenAnswer{Rows: []protocol.OpenMessage{{DeadLetter: letter}}})
			wantErr(t, wait(), want)
		}

		wait := going(func() error {
			_, err := c.DropDead(t.Context(), "g", DeadQuery{Tag: "mail"}, DeadOptions{})
			return err
		})
		p.answer(p.expect(protocol.OpListDead, nil), protocol.OK, &protocol.ListDeadAnswer{Rows: []protocol.DeadLetter{letter}})
		wantErr(t, wait(), ErrUnsupported)
		p.quiet()
	})
}

// errorOfFirstEntry returns the error of the first entry of a list, or an error if the list is empty.
func errorOfFirstEntry[T any](list iter.Seq2[T, error]) error {
	for _, err := range list {
		return err
	}
	return errors.New("the list is empty")
}
