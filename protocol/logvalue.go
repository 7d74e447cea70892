package protocol

import "log/slog"

// The LogValue methods make log/slog print these types by name, even in JSON logs. encoding/json still writes numbers,
// because programs have stored those.

func (s Status) LogValue() slog.Value  { return slog.StringValue(s.String()) }
func (o Opcode) LogValue() slog.Value  { return slog.StringValue(o.String()) }
func (r Reason) LogValue() slog.Value  { return slog.StringValue(r.String()) }
func (c Cause) LogValue() slog.Value   { return slog.StringValue(c.String()) }
func (b BackOff) LogValue() slog.Value { return slog.StringValue(b.String()) }
