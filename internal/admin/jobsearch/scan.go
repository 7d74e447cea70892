// Package jobsearch finds messages by their keys, tasks and bodies. The broker has no index of those, so a search reads the messages.
package jobsearch

import (
	"context"
	"errors"
	"math"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Peek reads up to size messages of one queue, as client.Client.Peek does.
type Peek func(ctx context.Context, offset uint64, size int) (*client.Peeked, error)

// Scan calls each with the messages of a queue at the offsets [offset, end), in order, until it returns false. It ignores
// messages that arrive after its first request, so that it also ends on a busy topic. It skips damaged messages, and
// returns their number.
func Scan(
	ctx context.Context, peek Peek, offset, end uint64, each func(*client.StoredMessage) bool,
) (unreadable uint64, err error) {
	damagedBelow := uint64(0) // a damaged message fails its whole page, so the messages up to it are read one by one
	for offset < end {
		size := int(min(end-offset, protocol.MaxPeekMessages))
		if offset < damagedBelow {
			size = 1
		}
		page, err := peek(ctx, offset, size)
		if e, ok := errors.AsType[*client.StatusError](err); ok && e.Status == client.StatusUnreadable {
			if damagedBelow = max(offset, e.Detail) + 1; size == 1 {
				offset = damagedBelow
				unreadable++
			}
			continue
		}
		if err != nil || len(page.Messages) == 0 {
			return unreadable, err
		}
		end, offset = min(end, page.End), max(offset, page.Begin)
		for _, m := range page.Messages {
			if m.Err() != nil {
				unreadable++
				offset++
				continue
			}
			if m.Offset >= end || !each(m) {
				return unreadable, nil
			}
			offset = m.Offset + 1
		}
	}
	return unreadable, nil
}

// PeekReadable is peek, but leaves out damaged messages instead of failing, and returns their number.
func PeekReadable(ctx context.Context, peek Peek, offset uint64, size int) (page *client.Peeked, unreadable uint64, err error) {
	page, err = peek(ctx, offset, size)
	if e, ok := errors.AsType[*client.StatusError](err); !ok || e.Status != client.StatusUnreadable || e.Reason == client.ReasonTemporary {
		return page, 0, err
	}
	if page, err = peek(ctx, math.MaxUint64, 1); err != nil { // only the bounds of the queue
		return nil, 0, err
	}
	unreadable, err = Scan(ctx, peek, max(offset, page.Begin), page.End, func(m *client.StoredMessage) bool {
		page.Messages = append(page.Messages, m)
		return len(page.Messages) < size
	})
	return page, unreadable, err
}
