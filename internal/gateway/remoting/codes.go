package remoting

// The codes of requests. The server sends CheckTransaction, Rebalance and DescribeConsumer, and clients the others.
const (
	Send             = 10
	Pull             = 11
	QueryOffset      = 14
	CommitOffset     = 15
	SearchOffset     = 29
	MaxOffset        = 30
	MinOffset        = 31
	Heartbeat        = 34
	Unregister       = 35
	SendBack         = 36
	EndTransaction   = 37
	ListConsumers    = 38
	CheckTransaction = 39
	Rebalance        = 40
	Lock             = 41
	Unlock           = 42
	CheckFilter      = 46
	Route            = 105
	DescribeConsumer = 307
	SendShort        = 310 // Send with field names of one letter
	SendBatch        = 320
	SendReply        = 324
	SendReplyShort   = 325
	LitePull         = 361
)

// The codes of responses. Producers repeat a send after Failed, Unavailable, NoPermission and NoTopic.
const (
	OK           = 0
	Failed       = 1
	Busy         = 2
	Unsupported  = 3
	Illegal      = 13
	Unavailable  = 14
	NoPermission = 16
	NoTopic      = 17
	NoMessage    = 19
	OffsetMoved  = 21 // the consumer discards the queue with its messages, and later opens it again
	BadFilter    = 23
	NoGroup      = 26
)

// The values in the system flag of a send. Commit and RollBack are the decisions of EndTransaction.
const (
	Compressed = 1
	Commit     = 8
	RollBack   = 12

	LZ4           = 1 << 8
	Zstd          = 2 << 8
	Zlib          = 3 << 8
	algorithmMask = 7 << 8
)

// FirstIPv6Version is the Frame.Version of the Java client 4.6.0. Older ones drop a message with an IPv6 address.
const FirstIPv6Version = 333
