package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/config/secretfile"
	"github.com/leasemq/leasemq/internal/web/console"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// firstUserRetry is the pause between two attempts while the broker starts or its cluster has no leader.
	firstUserRetry = 100 * time.Millisecond
	// firstUserPatience is how long the attempts may fail before the broker logs the reason.
	firstUserPatience = 2 * time.Minute
)

// admitsAnyone reports whether other machines have all rights while there are no users. With --first-user, they must
// not get in before that user exists.
func (f *Config) admitsAnyone() bool { return f.ListenAnywhere && f.FirstUser.Name == "" }

// check calls refuse for each setting that is invalid.
func (u FirstUser) check(refuse func(setting string, why error)) {
	switch {
	case u.Name == "" && u.PasswordFile == "":
	case u.Name == "":
		refuse("first-user-password-file", errors.New("--first-user-password-file needs --first-user NAME"))
	case u.PasswordFile == "":
		refuse("first-user", errors.New("--first-user needs --first-user-password-file FILE"))
	default:
		if err := (&protocol.PutUserRequest{Name: u.Name}).Validate(); err != nil {
			refuse("first-user", err)
		}
		if _, err := u.readPassword(); err != nil {
			refuse("first-user-password-file", err)
		}
	}
}

// readPassword refuses a password that no user can have. With it, the broker would become ready, but admit no client.
func (u FirstUser) readPassword() (string, error) {
	password, _, err := secretfile.Read(u.PasswordFile)
	if err == nil && (!utf8.ValidString(password) || strings.ContainsFunc(password, unicode.IsControl)) {
		return "", fmt.Errorf("%s: the password is not text: use UTF-8 without control characters, such as tabs", u.PasswordFile)
	}
	return password, err
}

// start creates the user in the background, as soon as the broker answers, unless there are users already.
func (u FirstUser) start(ctx context.Context, own *ownClient, logger *slog.Logger) (stop func(), err error) {
	if u.Name == "" {
		return func() {}, nil
	}
	password, err := u.readPassword()
	if err != nil {
		return nil, fmt.Errorf("--first-user-password-file: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var creating sync.WaitGroup
	creating.Go(func() {
		for warnAt := time.Now().Add(firstUserPatience); ; {
			switch err := u.add(ctx, own, password); {
			case err == nil:
				logger.Info("created the first user", "user", u.Name)
				if secretfile.IsShort(password) {
					logger.Warn("the first user's password is short enough to be guessed: run 'leasemq user passwd'")
				}
				return
			case errors.Is(err, client.ErrLoginRequired), errors.Is(err, client.ErrUserExists):
				return
			case errors.Is(err, client.ErrInvalid):
				logger.Error("cannot create the first user", "user", u.Name, "error", err)
				return
			case time.Now().After(warnAt):
				logger.Warn("cannot check yet whether the first user exists; trying again", "error", err)
				warnAt = time.Now().Add(firstUserPatience)
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(firstUserRetry):
			}
		}
	})
	return func() {
		cancel()
		creating.Wait()
	}, nil
}

// add tries once to create the user without a login, which only a broker without users allows.
func (u FirstUser) add(ctx context.Context, own *ownClient, password string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c, err := own.dial(ctx, console.Asker{Who: "the setting first-user"}, client.NoLogin)
	if err != nil {
		return err
	}
	defer c.Close()
	return admin.AddUser(ctx, c, u.Name, password, nil)
}
