package outboxrelay

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const maxURLFileBytes = 64 << 10

var tlsParameter = regexp.MustCompile(`^(ssl|tls)[\w-]*=`)

// ReadURL returns the first line of a file that is neither empty nor a comment, without quotes. Later lines that begin
// with ? or & continue it. It accepts the byte order marks of UTF-8 and UTF-16, which editors on Windows write.
func ReadURL(file io.Reader) (string, error) {
	content, err := io.ReadAll(io.LimitReader(file, maxURLFileBytes+1))
	if err != nil {
		return "", err
	}
	if len(content) > maxURLFileBytes {
		return "", fmt.Errorf("it has more than %d bytes, which is too long for a URL", maxURLFileBytes)
	}
	content, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	var text string
	for line := range strings.Lines(string(content)) {
		switch line = strings.TrimSpace(line); {
		case line == "" || line[0] == '#':
		case text == "" || line[0] == '?' || line[0] == '&':
			text += line
		case tlsParameter.MatchString(line): // ignoring it could leave the connection unencrypted
			return "", errors.New("a line that continues the URL must begin with ? or &")
		}
	}
	if text == "" {
		return "", errors.New("it has no URL")
	}
	if last := len(text) - 1; last > 0 && text[0] == text[last] && (text[0] == '"' || text[0] == '\'') {
		text = text[1:last]
	}
	return text, nil
}

// connector opens the connections of a Table. It asks for the URL each time, so a new password needs no restart.
type connector struct {
	currentURL func() (string, error)
	dialect    *dialect
	workingURL atomic.Pointer[string] // of the last connection, or else the first URL
	hosts      hostMemory
}

// parse returns the dialect and the driver for a URL. Its errors do not contain the password.
func (c *connector) parse(databaseURL string) (d *dialect, to driver.Connector, err error) {
	scheme, rest, _ := strings.Cut(databaseURL, "://")
	// A parser would take a part of such a password for the host or the database, which errors name.
	login := rest[:max(strings.LastIndex(rest, "@"), 0)]
	if _, err := url.PathUnescape(rest); err != nil || strings.ContainsAny(login, "@/?#") {
		return nil, nil, errors.New("in the database's URL, write @ / ? # % within a value as %40 %2F %3F %23 %25")
	}
	switch kind, _, _ := strings.Cut(scheme, "+"); kind { // SQLAlchemy appends the name of its driver
	case "postgres", "postgresql", "pgsql", "psql", "postgis":
		d = &postgres
		to, err = connectPostgres("postgres://"+rest, &c.hosts)
	case "mysql", "mysql2", "mariadb":
		d = &mySQL
		to, err = connectMySQL("mysql://" + rest)
	}
	if d == nil || scheme == databaseURL {
		return nil, nil, errors.New("the database's URL must begin with postgres://, mysql:// or mariadb://")
	}
	if err != nil {
		return nil, nil, fmt.Errorf("the database's URL is invalid: %w", err)
	}
	return d, to, nil
}

// Connect tries the current URL, and then the one that has worked before. A file and the database can thus get a new
// password in either order. Any other change must take effect or fail, because it may ask for more security.
func (c *connector) Connect(ctx context.Context) (conn driver.Conn, err error) {
	current, err := c.currentURL()
	isUnreadable := err != nil
	if !isUnreadable {
		if conn, err = c.connectTo(ctx, current); err == nil {
			c.workingURL.Store(&current)
			return conn, nil
		}
	}
	earlier := *c.workingURL.Load()
	if isUnreadable || earlier != current && afterLogin(earlier) == afterLogin(current) {
		conn, earlierErr := c.connectTo(ctx, earlier)
		if earlierErr == nil {
			return conn, nil
		}
		err = fmt.Errorf("%w; with the earlier URL: %w", err, earlierErr)
	}
	return nil, err
}

func afterLogin(databaseURL string) string {
	return databaseURL[strings.LastIndex(databaseURL, "@")+1:]
}

func (c *connector) connectTo(ctx context.Context, databaseURL string) (driver.Conn, error) {
	d, to, err := c.parse(databaseURL)
	switch {
	case err != nil:
		return nil, err
	case d != c.dialect:
		return nil, errors.New("the URL now names another kind of database; restart the relay")
	}
	return to.Connect(ctx)
}

// Driver returns nil, because only sql.DB.Driver calls it.
func (c *connector) Driver() driver.Driver { return nil }
