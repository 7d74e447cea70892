package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// apiError is the body of an error response. Callers depend on its codes, which openapi.yaml lists.
type apiError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Stored  string `json:"stored,omitempty"` // "no" or "unknown"; only for sends
	ID      string `json:"id,omitempty"`     // the first job; only for key_reused and key_unchecked
	Shard   string `json:"shard,omitempty"`  // the shard of the key; only for wrong_shard

	status      int
	retryAfterS uint64
}

func (e apiError) Error() string { return e.Message }

func newError(status int, code, message string) apiError {
	return apiError{Code: code, Message: message, status: status}
}

func invalid(format string, args ...any) apiError {
	return newError(http.StatusBadRequest, "invalid", fmt.Sprintf(format, args...))
}

func tooLarge(format string, args ...any) apiError {
	return newError(http.StatusRequestEntityTooLarge, "too_large", fmt.Sprintf(format, args...))
}

// These errors have a fixed text, because the client's errors would tell strangers about the cluster and its users.
var (
	errUnavailable = newError(http.StatusServiceUnavailable, "unavailable",
		"the broker is not available: it is starting or overloaded, or its cluster has no leader")
	errThawing = newError(http.StatusServiceUnavailable, "unavailable",
		"this node was frozen, so the request may be out of date and was not carried out")
	errStopping   = newError(http.StatusServiceUnavailable, "shutting_down", "the broker is shutting down")
	errHalfClosed = newError(http.StatusServiceUnavailable, "unavailable", "the client has closed its side of the connection")
	errLogin      = newError(http.StatusUnauthorized, "login_failed", "the user is unknown, or the password is wrong")
	errNoLogin    = newError(http.StatusUnauthorized, "login_required",
		"a user and a password are needed: use HTTP Basic authentication")
	errUnknown = newError(http.StatusGatewayTimeout, "outcome_unknown",
		"the broker did not confirm the request, which may or may not have taken effect: repeat a send only with the same unique key")
)

// clientErrors gives the status and the code for the errors that are passed on with their own text.
var clientErrors = []struct {
	err    error
	status int
	code   string
}{
	{client.ErrInvalid, http.StatusBadRequest, "invalid"},
	{client.ErrGroupMode, http.StatusBadRequest, "assigned_group"},
	{client.ErrNotAllowed, http.StatusForbidden, "not_allowed"},
	{client.ErrTopicNotFound, http.StatusNotFound, "topic_not_found"},
	{client.ErrGroupNotFound, http.StatusNotFound, "group_not_found"},
	{client.ErrMessageNotFound, http.StatusNotFound, "message_not_found"},
	{client.ErrHandleNotFound, http.StatusNotFound, "message_not_found"},
	{client.ErrNoGroup, http.StatusConflict, "no_group"},
	{client.ErrSignalTooLate, http.StatusConflict, "too_late"},
	{client.ErrJobEnded, http.StatusGone, "job_ended"},
	{client.ErrSignalTooEarly, http.StatusServiceUnavailable, "too_early"},
	{client.ErrTooLarge, http.StatusRequestEntityTooLarge, "too_large"},
	{client.ErrThrottled, http.StatusTooManyRequests, "throttled"},
	{client.ErrStoreFull, http.StatusServiceUnavailable, "disk_full"},
	{client.ErrUnsupported, http.StatusServiceUnavailable, "unsupported"},
}

// describe returns the response to a request that has failed with err.
func (x *exchange) describe(err error) apiError {
	e := x.classify(err)
	if whyStopped := x.server.opts.WhyStopped; e == errUnavailable && x.login != nil && whyStopped != nil {
		e.Message = cmp.Or(whyStopped(), e.Message)
	}
	p := x.r.URL.EscapedPath() // a request can fail before it has a route
	isSignal := strings.HasSuffix(path.Dir(p), "/signals") && path.Dir(p) != "/v1/topics/signals"
	if x.r.Method == http.MethodPost && !strings.HasSuffix(p, "/cancel") && !isSignal {
		if e.Stored = "no"; e.Code == errUnknown.Code {
			e.Stored = "unknown"
		}
		if e.Code == "topic_not_found" && !x.query.Has("create") {
			e.Message += "; create it first, or add the parameter create=true"
		}
	}
	return e
}

func (x *exchange) classify(err error) apiError {
	if e, ok := errors.AsType[apiError](err); ok {
		return e
	}
	// This comes first, because such an error also wraps the refusal of a later attempt.
	if errors.Is(err, client.ErrOutcomeUnknown) && x.r.Method == http.MethodPost {
		return errUnknown
	}
	if errors.Is(err, client.ErrClosed) && x.login != nil {
		err = cmp.Or(context.Cause(x.login.ended), err)
	}
	if e, ok := errors.AsType[apiError](err); ok && e != errLogin {
		return e
	}
	if isLoginRefusal(err) {
		if _, _, named := x.r.BasicAuth(); named {
			return errLogin
		}
		return errNoLogin
	}
	refusal, refused := errors.AsType[*client.StatusError](err)
	text := strings.TrimPrefix(err.Error(), "leasemq: ")
	if refused && refusal.Message != "" {
		text = refusal.Message
	}
	if refused && refusal.RightShard != "" {
		return apiError{Code: "wrong_shard", Message: text, Shard: refusal.RightShard, status: http.StatusBadRequest}
	}
	for _, known := range clientErrors {
		if errors.Is(err, known.err) {
			e := newError(known.status, known.code, text)
			if refused && refusal.Status == client.StatusThrottled {
				e.retryAfterS = (refusal.Detail + 999) / 1000
			}
			return e
		}
	}
	switch {
	case refused && refusal.Status == client.StatusLimitExceeded:
		return newError(http.StatusTooManyRequests, "limit_exceeded", text)
	case refused && refusal.Reason == client.ReasonTemporary:
		return newError(http.StatusServiceUnavailable, "unavailable", text)
	case refused && refusal.Status == client.StatusUnreadable:
		return newError(http.StatusInternalServerError, "unreadable", text)
	}
	return errUnavailable
}

func isLoginRefusal(err error) bool {
	return errors.Is(err, client.ErrLoginFailed) || errors.Is(err, client.ErrLoginRequired) || errors.Is(err, errLogin)
}
