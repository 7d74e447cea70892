// Package netserver is the broker's network server. It accepts connections, splits their input into frames, passes the
// frames to a [Handler], writes the answers, and enforces the time and memory limits of each connection. It understands
// frame headers, but not bodies.
//
// # Parts
//
//	Server     owns the ports, the shutdown and the metrics; a Server from Start gets its connections from Serve
//	port       accepts connections, and passes them to the engines in rotation or to TLS
//	engine     adapts one gnet event loop to a loop
//	socket     the only writer to a gnet connection
//	stream     a connection that does not use gnet, for example one with TLS
//	rawSocket  the only writer to a stream's socket
//	streamLoop runs a loop for streams
//	loop       dispatches the frames, wakes and timeouts of its connections to one Handler
//	peer       a connection as the loop and the Handler see it (conn.Peer)
//	line       gives turns to the requests that the Handler had no room for, which their peers have set aside
//	budget     limits the memory of all connections together, by closing the slowest
//	ticker     a goroutine that queues ticks on the loops that have timeouts to check
//
// Only engine and socket use gnet, which does not support TLS. The loop reaches a connection through the interface
// wire, so both kinds of connection have the same limits, timeouts and metrics. The tests run over both.
//
// # Streams
//
// Each stream has a goroutine that reads. It waits without a large buffer, reads everything that has arrived, and then
// locks its loop and runs the dispatcher itself, so a request wakes no other goroutine. Answers are encrypted on the
// loop and written without blocking. Output that the kernel does not accept is queued (wire.buffered), and a temporary
// goroutine sends it. An idle stream therefore costs one goroutine, and a slow reader costs no more than without TLS.
//
// # Concurrency
//
// Only one goroutine at a time runs "on the loop" and may use the loop, its peers and its Handler: gnet's event loop,
// or the holder of streamLoop.mu. Each entry into a loop (traffic, open, close, wake or tick) ends with one write for
// each connection whose output grew during it.
//
// State that other goroutines use is atomic (counters, the wake state, the pace of ticks) or has a small mutex. Those
// mutexes are locked after streamLoop.mu, and are never held while a Handler runs. Only streams.mu is held while
// another of them is locked.
//
// # Batches
//
// gnet reads up to 1 MiB from a socket, and calls OnTraffic once. The loop consumes all of it, so gnet's inbound buffer
// stays empty. Complete frames go to the Handler as slices of gnet's read buffer. Partial frames, and frames that must
// wait, are copied to the peer's own buffer (inbound). Neither buffer changes until Flush has returned. Frames are
// therefore unaffected by gnet's rules for the lifetime of peeked slices, and waiting frames can be retried without new
// input from the network.
//
// # Hazards of gnet v2.10.2
//
// These were found by measurement or in gnet's source. Each has a test.
//
//   - After a failed Write, a second Write goes to whichever file has reused the descriptor number. socket therefore
//     marks itself dead on the first error and in OnClose, and no other code writes.
//   - A failing Write closes the connection and calls OnClose before it returns. The loop therefore writes only when
//     its state is consistent and no Handler method is running.
//   - A stopping engine closes its event descriptor before it reports that it has stopped, and a late Execute writes 8
//     bytes to that descriptor number. Nothing is executed once the stop has begun.
//   - The outbound buffer is unbounded, and there is no notification when it drains. The loop enforces a high-water
//     mark and a hard cap, and polls the buffer on ticks.
//   - Reading cannot be paused. The peer buffers input that cannot be parsed yet, up to the credit plus one frame.
//   - Close drops the output that the socket does not accept at once, and closing a socket with unread input resets the
//     connection, which destroys data that the client has not read. A closing connection therefore waits until its
//     output is sent, sends FIN, and discards input until the client closes or a short timeout ends.
//   - The end of a client's input closes the connection. A half-close thus counts as a disconnect, and later answers
//     are dropped.
//   - A gnet server stops at the first failed accept, for example when descriptors run out. This package therefore
//     accepts connections itself, and enrolls them in gnet clients.
//   - The failure of an event loop is reported only to the logger. gnetLog detects that line, and Done and Err report
//     it.
//   - gnet puts the memory of an address's zone name into its buffer pool, so it gets addresses without zones.
//   - An event loop runs tasks until its queue is empty before it polls any socket. A wake that is requested during a
//     wake is therefore queued only a few times in a row, and is then delivered through a socket (see wake.go).
//   - gnet does not recover from panics. Every call of a Handler recovers, and closes only one connection.
//   - A gnet client with several event loops gives each connection to the loop that has the fewest, but does not count
//     connections in transit, so a burst lands on one loop. Each engine therefore has one event loop, and the server
//     distributes connections in rotation.
package netserver
