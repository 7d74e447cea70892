package server

import (
	"context"
	"io"
	"log/slog"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/system/logline"
)

// Log is the log of a broker or a standby. It never blocks, suppresses repeated lines, and can change its level and format.
type Log struct {
	*slog.Logger
	// Output is the queue of lines. Other text for the same destination must go through it, to stay in order.
	Output *logline.Writer

	limiter *logline.Limiter
	level   slog.LevelVar
	json    atomic.Bool
}

// NewLog returns a log that writes to out. level is the name of a slog.Level, and format is "text" or "json".
func NewLog(out io.Writer, level, format string) *Log {
	l := new(Log)
	l.adjust(level, format)
	handler := func(out io.Writer) slog.Handler {
		options := &slog.HandlerOptions{Level: &l.level}
		return switchableHandler{&l.json, slog.NewTextHandler(out, options), slog.NewJSONHandler(out, options)}
	}
	l.Output = logline.NewWriter(out, func(out io.Writer, lines int) error {
		return logline.TellMissing(handler(out), lines)
	})
	l.limiter = logline.NewLimiter(handler(l.Output))
	l.Logger = slog.New(l.limiter)
	return l
}

// Flush logs the counts of suppressed repeated lines.
func (l *Log) Flush() { l.limiter.TellCounts() }

// adjust changes the level and the format. Any goroutine may call it.
func (l *Log) adjust(level, format string) {
	_ = l.level.UnmarshalText([]byte(level)) // the flag accepts only valid levels
	l.json.Store(format == "json")
}

// switchableHandler is a slog.Handler that can switch between text and JSON at any time.
type switchableHandler struct {
	isJSON     *atomic.Bool
	text, json slog.Handler
}

func (f switchableHandler) current() slog.Handler {
	if f.isJSON.Load() {
		return f.json
	}
	return f.text
}

func (f switchableHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return f.current().Enabled(ctx, level)
}
func (f switchableHandler) Handle(ctx context.Context, r slog.Record) error {
	return f.current().Handle(ctx, r)
}

func (f switchableHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return switchableHandler{f.isJSON, f.text.WithAttrs(attrs), f.json.WithAttrs(attrs)}
}

func (f switchableHandler) WithGroup(name string) slog.Handler {
	return switchableHandler{f.isJSON, f.text.WithGroup(name), f.json.WithGroup(name)}
}
