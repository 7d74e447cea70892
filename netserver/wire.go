package netserver

// wire is a connection's byte stream, as the loop uses it. Its methods may be called only on that loop. They do nothing
// once the connection has ended and loop.closed has run.
type wire interface {
	// write sends b, and buffers what cannot be sent at once. The caller may reuse b afterwards. If write returns
	// false, the connection has ended, and loop.closed has run during the call.
	write(b []byte) bool
	// written returns the total bytes that write has sent or buffered. Like buffered and unacked, it counts bytes on
	// the socket, including the overhead of TLS.
	written() uint64
	// buffered returns the bytes that write has buffered and not sent yet.
	buffered() int
	// unacked returns the sent bytes that the client's kernel has not acknowledged, or 0 if that is unknown. A socket
	// accepts more bytes only when much of its buffer is free, so buffered falls in steps of a megabyte. Without
	// unacked, a slow but steady reader would appear to read nothing.
	unacked() int
	// limitUnsent limits the bytes that the kernel accepts beyond what it can send at once, if it supports that.
	limitUnsent(bytes int)
	// hasInput reports whether the client has sent bytes that have not reached the loop yet.
	hasInput() bool
	// closeWrite sends FIN. Reading continues.
	closeWrite()
	// close ends the connection immediately. loop.closed runs during the call.
	close()
	// abort is like close, but also makes the kernel drop its unsent output. It would otherwise keep that for minutes
	// if the client does not read.
	abort()
}
