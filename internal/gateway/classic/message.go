package classic

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
)

// The classic protocol carries most fields of a message as properties.
const (
	propertyID            = "UNIQ_KEY"
	propertyTag           = "TAGS"
	propertyKeys          = "KEYS"
	propertyOrderKey      = "__SHARDINGKEY"
	propertyDelayLevel    = "DELAY"
	propertyDelaySeconds  = "TIMER_DELAY_SEC"
	propertyDelayMs       = "TIMER_DELAY_MS"
	propertyDeliverAt     = "TIMER_DELIVER_MS"
	propertyStartAt       = "__STARTDELIVERTIME" // the name that hosted services use
	propertyPrepared      = "TRAN_MSG"
	propertyProducerGroup = "PGROUP"
	propertyTransaction   = "__transactionId__"
	propertyFirstCheck    = "CHECK_IMMUNITY_TIME_IN_SECONDS"
	propertyReplyTo       = "REPLY_TO_CLIENT"
	propertyTracing       = "TRACE_ON"

	// propertyOffset identifies a job when the client sends a copy of it to the retry topic.
	propertyOffset = "leasemq-rmq-offset"
)

// systemProperties control the clients or RocketMQ's broker. They are neither stored nor taken from a stored message.
var systemProperties = []string{
	propertyID, propertyTag, propertyKeys, propertyDelaySeconds, propertyDelayMs,
	propertyPrepared, propertyProducerGroup, propertyTracing, propertyOffset,
	"WAIT", "MIN_OFFSET", "MAX_OFFSET", "CONSUME_START_TIME", "RETRY_TOPIC", propertyTransaction,
}

func deleteSystemProperties(properties map[string]string) {
	maps.DeleteFunc(properties, func(name, _ string) bool { return slices.Contains(systemProperties, name) })
}

// levelSeconds has the delays of RocketMQ's levels, beginning with level 0.
var levelSeconds = [client.DelayLevels + 1]time.Duration{
	0, 1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200,
}

func delayOfLevel(level int64) time.Duration {
	return levelSeconds[min(max(level, 0), int64(client.DelayLevels))] * time.Second
}

// parseMessage translates the fields that each message of a send has for itself.
func parseMessage(sent remoting.Sent) (*bridge.Message, error) {
	properties, err := remoting.ParseProperties(sent.Properties)
	if err != nil {
		return nil, err
	}
	if properties[propertyReplyTo] != "" {
		return nil, errRequestReply
	}
	m := &bridge.Message{
		ID: properties[propertyID], Tag: properties[propertyTag], Properties: properties, Body: sent.Body, Flag: sent.Flag,
		Keys: strings.FieldsFunc(properties[propertyKeys], func(r rune) bool { return r == ' ' }),
	}
	// A consumer that forwards a committed message sends propertyPrepared too, but no producer group.
	if properties[propertyPrepared] == "true" && properties[propertyProducerGroup] != "" {
		m.Transactional, m.ProducerGroup = true, properties[propertyProducerGroup]
	}
	err = setDelay(m)
	deleteSystemProperties(properties)
	return m, err
}

// setDelay applies the first of the properties that delay a message.
func setDelay(m *bridge.Message) error {
	for _, name := range []string{
		propertyDelayLevel, propertyDelaySeconds, propertyDelayMs, propertyDeliverAt, propertyStartAt,
	} {
		text, ok := m.Properties[name]
		if !ok {
			continue
		}
		n, err := strconv.ParseInt(text, 10, 64)
		switch longestMs := client.MaxDelay.Milliseconds(); {
		case err != nil:
			return bridge.Refuse(bridge.BadDeliveryTime, "the property %s is %.32q; it must be a number", name, text)
		case n <= 0:
			continue
		case name == propertyDelayLevel:
			m.Delay = delayOfLevel(n)
		case name == propertyDelaySeconds && n <= longestMs/1000:
			m.Delay = time.Duration(n) * time.Second
		case name == propertyDelayMs && n <= longestMs:
			m.Delay = time.Duration(n) * time.Millisecond
		case name == propertyDeliverAt || name == propertyStartAt:
			m.DeliverAt = time.UnixMilli(n)
		default:
			return bridge.ErrDeliveryTime
		}
		break
	}
	return nil
}

// toClient translates a message that comes from the broker.
func (c *conn) toClient(m *bridge.Message) *remoting.Delivered {
	properties := m.Properties
	deleteSystemProperties(properties)
	properties[propertyID], properties[propertyTag] = m.ID, m.Tag
	properties[propertyKeys], properties[propertyTracing] = strings.Join(m.Keys, " "), "false"
	if m.OrderKey != "" && !m.HasQueueKey() {
		properties[propertyOrderKey] = m.OrderKey
	}
	if m.Transactional { // makes the client fill in the transaction id
		properties[propertyPrepared] = "true"
	}
	host, _ := netip.ParseAddrPort(m.BornHost)
	return &remoting.Delivered{
		Topic: m.Stored.Topic, Flag: m.Flag, BornAt: m.BornAt, StoredAt: m.Stored.BornAt,
		BornHost: c.readableHost(host), StoreHost: c.readableHost(c.storeHost()), Properties: properties, Body: m.Body,
	}
}

// readableHost replaces an address that the client could not decode.
func (c *conn) readableHost(host netip.AddrPort) netip.AddrPort {
	if host.Addr().Unmap().Is6() && !c.readsIPv6.Load() {
		return netip.AddrPortFrom(netip.IPv4Unspecified(), host.Port())
	}
	return host
}

// appendJob encodes a job for a consumer with tags. An error says why the job must become a dead letter: a client
// silently skips a message that it cannot decode or did not ask for, and its next commit would ack it.
func (c *conn) appendJob(b []byte, d *client.Delivery, tags []string, queue int, offset int64) ([]byte, error) {
	m, err := bridge.FromDelivery(d)
	if err == nil && m.Gzip {
		m.Body, err = remoting.Gunzip(m.Body)
	}
	if err != nil {
		return b, err
	}
	if len(tags) > 0 && !(slices.Contains(tags, m.Tag) && remoting.CanCarry(m.Tag)) {
		return b, fmt.Errorf("the RocketMQ consumer would discard a message with the tag %q", m.Tag)
	}
	out := c.toClient(m)
	out.Queue, out.Offset, out.Failures, out.Properties[propertyOffset] = queue, offset, d.Failures, decimal(offset)
	return out.Append(b)
}
