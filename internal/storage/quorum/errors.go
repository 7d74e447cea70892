package quorum

import "errors"

// ErrClosing is the error of Quorum.Await when the engine is about to be closed, because the node shuts down or has
// lost the lead. It reports no failure, so background work ends without logging it.
var ErrClosing = errors.New("the node is closing its log")
