package classic

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/protocol"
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
	propertyRetryTopic    = "RETRY_TOPIC"
	propertyOriginID      = "ORIGIN_MESSAGE_ID"
	propertyChecks        = "TRANSACTION_CHECK_TIMES"

	// propertyDeadTopic is where the broker keeps the original topic of a dead letter.
	propertyDeadTopic = "leasemq-dead-topic"

	// propertyOffset identifies a job when the client sends a copy of it to the retry topic.
	propertyOffset = "leasemq-rmq-offset"
)

// systemProperties control the clients or RocketMQ's broker. They are neither stored nor taken from a stored message.
var systemProperties = []string{
	propertyID, propertyTag, propertyKeys, propertyDelaySeconds, propertyDelayMs,
	propertyPrepared, propertyProducerGroup, propertyTracing, propertyOffset,
	"WAIT", "MIN_OFFSET", "MAX_OFFSET", "CONSUME_START_TIME", propertyRetryTopic, propertyTransaction,
}

func deleteSystemProperties(properties map[string]string) {
	maps.DeleteFunc(properties, func(name, _ string) bool { return slices.Contains(systemProperties, name) })
}

// parseMessage translates the fields that each message of a send has for itself.
func (g *Gateway) parseMessage(sent remoting.Sent) (*bridge.Message, error) {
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
	err = g.setDelay(m)
	deleteSystemProperties(properties)
	return m, err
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
	if strings.HasPrefix(m.Stored.Topic, protocol.DeadLetterPrefix) {
		setOrigin(properties, properties[propertyDeadTopic])
	}
	host, _ := netip.ParseAddrPort(m.BornHost)
	return &remoting.Delivered{
		Topic: m.Stored.Topic, Flag: m.Flag, BornAt: m.BornAt, StoredAt: m.Stored.BornAt,
		BornHost: c.readableHost(host), StoreHost: c.readableHost(c.storeHost()), Properties: properties, Body: m.Body,
	}
}

// setOrigin adds the properties that RocketMQ gives a message at its first failure.
func setOrigin(properties map[string]string, topic string) {
	properties[propertyRetryTopic] = cmp.Or(properties[propertyRetryTopic], topic)
	properties[propertyOriginID] = cmp.Or(properties[propertyOriginID], properties[propertyID])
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
	if d.Failures > 0 {
		setOrigin(out.Properties, out.Topic)
	}
	return out.Append(b)
}
