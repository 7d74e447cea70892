package netserver

import "github.com/leasemq/leasemq/internal/system/netconn"

// Handler answers the requests of one event loop.
type Handler = netconn.Handler
