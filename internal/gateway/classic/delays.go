package classic

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/protocol"
)

// DefaultDelayLevels is the default of RocketMQ's setting messageDelayLevel.
const DefaultDelayLevels = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h"

var delayUnits = map[byte]time.Duration{'s': time.Second, 'm': time.Minute, 'h': time.Hour, 'd': 24 * time.Hour}

// ParseDelayLevels parses a list like DefaultDelayLevels, which may also have commas. An error names the invalid level.
func ParseDelayLevels(text string) (levels []time.Duration, err error) {
	for i, field := range strings.Fields(strings.ReplaceAll(text, ",", " ")) {
		n, err := strconv.ParseUint(field[:len(field)-1], 10, 32)
		unit := delayUnits[field[len(field)-1]]
		if err != nil || unit == 0 || time.Duration(n) > client.MaxDelay/unit {
			return nil, fmt.Errorf("level %d is %q; it must be a whole number with s, m, h or d, up to 365d", i+1, field)
		}
		levels = append(levels, time.Duration(n)*unit)
	}
	if len(levels) == 0 {
		return nil, errors.New("there is no level")
	}
	return levels, nil
}

// delayOfLevel treats a level beyond the table as the last one, as RocketMQ does.
func (g *Gateway) delayOfLevel(level int64) time.Duration {
	if level <= 0 {
		return 0
	}
	last := int64(len(g.delayLevels))
	delay := g.delayLevels[min(level, last)-1]
	if level > last {
		g.Log.Warn("a client has chosen a delay level beyond the table, and gets the last one",
			"delay_level", level, "delay", delay, "fix", "set --delay-levels to RocketMQ's messageDelayLevel")
	}
	return delay
}

// retryDelay is delayOfLevel for a failed job. The broker would refuse a delay above the group's longest lease.
func (g *Gateway) retryDelay(level int64, group string, rules *protocol.GroupRules) time.Duration {
	delay, longest := g.delayOfLevel(level), bridge.Milliseconds(rules.MaxInvisibleMs)
	if delay > longest {
		g.Log.Warn("the delay level of a retry exceeds the group's --max-invisible, so the retry comes earlier",
			"group", group, "delay_level", level, "delay", longest)
	}
	return min(delay, longest)
}

// setDelay applies the first of the properties that delay a message.
func (g *Gateway) setDelay(m *bridge.Message) error {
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
			m.Delay = g.delayOfLevel(n)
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
