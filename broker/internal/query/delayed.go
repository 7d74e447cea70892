package query

import (
	"errors"
	"math"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// listDelayed answers with a page of a topic's delayed messages, which a worker reads from the delay index.
func (qs *Queries) listDelayed(o *request.Request, r *protocol.ListDelayedRequest) {
	qs.pageOfDelayed(o, r, scheduler.Match{}, 0, o.Features&protocol.FeatureListPages != 0)
}

// findDelayed is listDelayed for the messages with a tag or an order key.
func (qs *Queries) findDelayed(o *request.Request, r *protocol.FindDelayedRequest) {
	qs.pageOfDelayed(o, &r.Page, scheduler.Match{TagHash: codec.TagHash(r.Tag), OrderHash: codec.TagHash(r.OrderKey)}, r.ListID, true)
}

func (qs *Queries) pageOfDelayed(o *request.Request, r *protocol.ListDelayedRequest, match scheduler.Match, listID uint64, paged bool) {
	slot, ok := qs.Topic(o, r.Topic)
	if !ok {
		return
	}
	id, from := qs.State.Topics.At(slot).ID, scheduler.ListPlace{DueMs: int64(min(r.FromMs, math.MaxInt64/2)), Behind: r.Behind}
	most, withTags := int(r.Max), o.Features&protocol.FeatureTasks != 0
	withUniqueKeys := withTags && o.Features&protocol.FeatureDelayedKeys != 0
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		a, err := qs.Delays.ListPage(qs.Ctx, id, match, listID, from, most)
		if readfault.IsFailure(err) || errors.Is(err, stored.ErrLater) {
			return nil, node.UnreadableNow(err)
		}
		if !paged {
			a.Next = 0
		}
		if !withTags {
			a.Tags = nil
		}
		if !withUniqueKeys {
			a.UniqueKeys = nil
		}
		return &a, err
	})
}

// peekDelayed answers with a delayed message, which a worker reads from the log.
func (qs *Queries) peekDelayed(o *request.Request, r *protocol.PeekDelayedRequest) {
	slot, ok := qs.Topic(o, r.Topic)
	if !ok {
		return
	}
	topic, ref := qs.State.Topics.At(slot).ID, protocol.DelayRef{Handle: r.Handle, MessageID: r.MessageID}
	read := func() (protocol.Body, error) {
		record, err := qs.Delays.Read(qs.Ctx, topic, ref)
		if errors.Is(err, mmaplog.ErrRestorePending) || errors.Is(err, stored.ErrLater) {
			return nil, node.UnreadableNow(err)
		} else if err != nil {
			return nil, err
		}
		if record == nil {
			return nil, &protocol.RequestError{Status: protocol.NotPending, Message: "the topic has no such delayed message"}
		}
		record = record[codec.Delivered(record, 0):]
		qs.ShowWallTime(record)
		return &protocol.PeekDelayedAnswer{Record: record}, nil
	}
	o.Client.Defer(o, request.Job{Workers: &qs.PeekWorkers, Bytes: o.Client.MaxAnswerBytes(), Answer: read})
}
