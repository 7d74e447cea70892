package manual

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

func TestHandlerBooksAnEstimateAndCorrectsIt(t *testing.T) {
	askModel := func(context.Context, []byte, int) ([]byte, int, error) { return []byte("yes"), 12, nil }

	handle := func(ctx context.Context, d *client.Delivery) error {
		prompt, err := d.Body()
		if err != nil {
			return err
		}
		booking, err := d.Book(ctx, len(prompt)/3+1000)
		if err != nil {
			return err
		}
		answer, tokens, err := askModel(ctx, prompt, 1000)
		if err != nil {
			return err
		}
		return errors.Join(booking.Correct(ctx, tokens), d.SetResult(answer))
	}

	got := clienttest.Run(t, handle, &client.Message{Body: []byte("Is it?")})
	if string(got.Result) != "yes" || !slices.Equal(got.Bookings, []clienttest.Booking{{Units: 1002, Used: 12}}) {
		t.Errorf("got %+v", got)
	}
}
