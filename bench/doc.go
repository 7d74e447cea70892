// Package bench measures how fast a broker is. Execute runs one of the Workloads and reports rates and latencies, and
// ExecuteSweep repeats it with several settings. Package drill checks that a broker keeps its guarantees through crashes.
//
// The broker always runs in another process and is reached over TCP. It is either an existing broker or a Child, which
// by default runs this binary in a directory of its own. A load generator in the broker's process would share the Go
// scheduler with it and distort the results.
//
// The generators are cheap, so that the results describe the broker. They encode a request once and send it repeatedly,
// reuse the memory of answers, and read the clock only twice per batch.
//
// Each Workload is one file with its help, its flags, and a Run method that generates the load. Execute provides what
// all share: settings, the broker, warm-up, sampling, goals and the report. A Lane collects the measurements of one
// kind of operation. Package echo provides a server without an engine, for comparison.
package bench
