package main

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// pauseMs is for how long a group still gets no messages, as JSON has it. unlimited: until it is resumed. 0: it is not
// paused.
type pauseMs int64

func pauseOf(paused bool, left time.Duration) pauseMs {
	if paused && left == 0 {
		return unlimited
	}
	return pauseMs(left.Milliseconds())
}

// until is a cell of a table with the headline PAUSED UNTIL.
func (p pauseMs) until() string {
	switch {
	case p == 0:
		return "-"
	case p < 0:
		return "resumed"
	}
	return time.Now().Add(time.Duration(p) * time.Millisecond).Format(time.DateTime)
}

// note is a sentence about a group that is paused.
func (p pauseMs) note(group string) string {
	if p < 0 {
		return fmt.Sprintf("group %s is paused, until leasemq group resume %s", group, group)
	}
	return fmt.Sprintf("group %s is paused until %s", group, p.until())
}

// wayOfGroup asks the broker.
func wayOfGroup(ctx context.Context, c *client.Client, group string) (groupWay, error) {
	g, err := c.ShowGroup(ctx, group)
	if err != nil {
		return groupWay{}, err
	}
	pause := pauseMs(g.Rules.PauseMs)
	if g.Rules.PauseMs == protocol.PauseForever {
		pause = unlimited
	}
	return groupWay{pause, g.Rules.Assigned}, nil
}
