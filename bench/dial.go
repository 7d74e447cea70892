package bench

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Target is the address of a broker and the credentials for it.
type Target struct {
	Addr  string
	TLS   *tls.Config  // nil for no TLS
	Login client.Login // called if the broker has users; if nil, the TLS certificate identifies the user
}

// DialFrameConn opens a connection without a client.Client. It sends HELLO, and logs in if the broker has users.
func (t Target) DialFrameConn(ctx context.Context) (*FrameConn, error) {
	dial := new(net.Dialer).DialContext
	if t.TLS != nil {
		dial = (&tls.Dialer{Config: t.TLS}).DialContext
	}
	var conn net.Conn
	var err error
	for addr := range strings.SplitSeq(t.Addr, ",") {
		if conn, err = dial(ctx, "tcp", addr); err == nil {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("bench: %w", err)
	}
	c := &FrameConn{conn: conn, in: bufio.NewReader(conn)}
	var answer protocol.HelloAnswer
	err = c.Call(protocol.OpHello, &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.Version,
		Features: protocol.FeatureLogin | protocol.FeatureCloseGrace | protocol.FeatureAssigned, ClientInfo: "leasemq bench heartbeats",
	}, &answer)
	if err == nil && answer.Features&protocol.FeatureLogin != 0 {
		err = c.logIn(ctx, t.Login)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return c, nil
}

func (c *FrameConn) logIn(ctx context.Context, login client.Login) error {
	var answer protocol.LoginAnswer
	if login == nil {
		return c.Call(protocol.OpLogin, &protocol.LoginRequest{Mechanism: protocol.MechanismExternal}, &answer)
	}
	user, password, err := login(ctx)
	if err != nil {
		return fmt.Errorf("bench: log-in: %w", err)
	}
	keys, err := scram.SHA256.NewClient(user, password, "")
	if err != nil { // do not wrap err, whose text contains the password
		return errors.New("bench: log-in: the user or the password has characters that none may have")
	}
	for talk := keys.NewConversation(); ; {
		text, err := talk.Step(string(answer.Data))
		if err != nil {
			return fmt.Errorf("bench: log-in as %s: %w", user, err)
		}
		if talk.Done() {
			return nil
		}
		request := protocol.LoginRequest{Mechanism: protocol.MechanismScram, Data: []byte(text)}
		if err := c.Call(protocol.OpLogin, &request, &answer); err != nil {
			return err
		}
	}
}

// socket returns the underlying TCP connection, even if TLS is in use.
func (h *FrameConn) socket() *net.TCPConn {
	if secured, ok := h.conn.(*tls.Conn); ok {
		return secured.NetConn().(*net.TCPConn)
	}
	return h.conn.(*net.TCPConn)
}
