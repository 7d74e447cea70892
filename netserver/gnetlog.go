package netserver

import (
	"fmt"
	"log/slog"
)

// gnetLog forwards gnet's log lines to slog. It is safe for concurrent use.
type gnetLog struct {
	log  *slog.Logger
	died func(why string) // called when an event loop has failed
}

// loopDied is the format of the line that gnet logs when an event loop fails. gnet reports that in no other way.
const loopDied = "event-loop(%d) is exiting due to error: %v"

func (g *gnetLog) Debugf(format string, args ...any) { g.log.Debug(gnetLine(format, args)) }
func (g *gnetLog) Infof(format string, args ...any)  { g.log.Debug(gnetLine(format, args)) }
func (g *gnetLog) Warnf(format string, args ...any) {
	g.log.Warn(gnetMessage, "what", gnetLine(format, args))
}

func (g *gnetLog) Errorf(format string, args ...any) {
	line := gnetLine(format, args)
	g.log.Error(gnetMessage, "what", line)
	if format == loopDied {
		g.died(line)
	}
}

// Fatalf logs an error. It does not exit, because only the broker may decide that.
func (g *gnetLog) Fatalf(format string, args ...any) { g.Errorf(format, args...) }

// gnetMessage is the log message for all of gnet's warnings and errors. Their texts contain descriptor numbers, so they
// go into an attribute.
const gnetMessage = "the network library reported a problem"

func gnetLine(format string, args []any) string { return "gnet: " + fmt.Sprintf(format, args...) }
