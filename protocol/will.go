package protocol

// A will is a frame that a client leaves in its kernel, on a connection of its own. The kernel sends it if the process
// dies. docs/decisions/020-wills.md explains the design and these times.
const (
	// WillRenewalMs is how often a client revokes its will and deposits a new one.
	WillRenewalMs = 100
	// WillHoldMs is how long Linux holds a will. After that time, it also sends the will of a live process.
	WillHoldMs = 200
	// WillCloseMs is how soon the end of the connection must follow a will for both to count as one event.
	WillCloseMs = 20
	// WillGraceMs is the close grace of a consumer with a will. It applies if the will proves nothing or is refused.
	WillGraceMs = 700
)

// MaxWills is the most wills that a broker accepts. It bounds the CPU time that their renewals take.
const MaxWills = 2000

// OpenWillRequest dedicates its connection to the will of the client's main connection. It needs FeatureWills.
//
//wire:layout "OPEN_WILL request" ClientID Connection Dialed:placeholder KeepsPort:optional
type OpenWillRequest struct {
	ClientID   uint64 // HelloRequest.ClientID of the main connection
	Connection uint64 // HelloRequest.Connection of the main connection

	// Dialed is the IP address and port that the client has connected to, or "" if the client knows of a proxy. If it is the
	// broker's own address, the broker sees how the client's kernel closes the connection. It needs FeatureDirectWills.
	Dialed string

	// KeepsPort says that the broker sees the client's own port on both connections, as it does through address
	// translation. Dialed implies it. It needs FeatureLeaving.
	KeepsPort bool
}

// WillRequest is a will, or the revocation of the previous one. It has no answer.
//
//wire:layout "WILL request" Revoked
type WillRequest struct {
	Revoked bool
}

// HandOver says how soon the broker would end a session, so that other consumers get its jobs.
//
//wire:layout AfterCrashMs AfterFreezeMs
type HandOver struct {
	AfterCrashMs  uint32 // if its process died; 0 with a will
	AfterFreezeMs uint32 // if it fell silent; this is the session timeout
}
