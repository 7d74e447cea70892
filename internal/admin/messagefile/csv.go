package messagefile

import (
	"encoding/base64"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/leasemq/leasemq/client"
)

// table reads CSV: a header with the names of the columns, and then one row for each message. Commas, semicolons or
// tabs separate the cells. Every cell is text, however a spreadsheet would interpret it.
type table struct {
	from    *lineReader
	options *Options
	seen    *Seen

	rows    *csv.Reader
	input   *valueReader // the input of rows
	names   []string     // the column names as they are written
	columns []string     // the results of columnName
	before  int          // number of lines up to and including the header
	line    int          // line of the latest row
}

var errQuotes = errors.New(`a " that is neither around a cell nor doubled inside of one`)

// propertyColumn is the prefix of a column that holds the values of one property.
const propertyColumn = "properties."

func (t *table) next() (*client.Message, int, error) {
	if t.rows == nil {
		if err := t.header(); err != nil {
			return nil, 0, at(t.from.line, err)
		}
	}
	for {
		row, err := t.rows.Read()
		t.input.begin = t.rows.InputOffset()
		if err != nil {
			return nil, 0, t.explain(err)
		}
		if !slices.ContainsFunc(row, hasText) {
			continue // spreadsheets save empty rows as separators alone
		}
		if slices.EqualFunc(row, t.names, isName) {
			continue // concatenated files repeat the header
		}
		line, _ := t.rows.FieldPos(0)
		t.line = t.before + line
		m, err := t.message(row)
		if err == nil {
			err = t.checkRow(row, m)
		}
		return m, t.line, at(t.line, err)
	}
}

var totalsLabel = regexp.MustCompile(`(?i)^((grand |sub-?)?totals?|sum|summe|gesamt):?$`)

// unitLabel is compiled at its first use, because it takes a megabyte and would slow down the start of every command.
var unitLabel = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(\([\pL%/°]{1,12}\)|\[[\pL%/°]{1,12}\]|[\p{Sc}%])$`)
})

// checkRow looks for a row that a spreadsheet has beside its data. Its label alone could be a key or a tag, and an empty
// body could be meant, so it is refused only if it has both.
func (t *table) checkRow(row []string, m *client.Message) error {
	first := strings.TrimSpace(row[slices.IndexFunc(row, hasText)])
	lacksBody := len(m.Body) == 0 && !t.seen.NoBodyColumn
	switch isLabel := totalsLabel.MatchString(first) || unitLabel().MatchString(first); {
	case isLabel && lacksBody:
		return fmt.Errorf("the row %q has no body, and seems to hold totals or units: delete it, or give it a body", first)
	case isLabel:
		t.seen.addOddRow(t.line, "looks like a row of totals or units")
	case lacksBody:
		t.seen.addOddRow(t.line, "has an empty body")
	}
	return nil
}

// isName reports whether a cell repeats a column's name. Files that were concatenated have a byte order mark there.
func isName(cell, name string) bool {
	cell, _, _ = transform.String(unicode.BOMOverride(transform.Nop), cell)
	return cell == name
}

func hasText(cell string) bool { return strings.TrimSpace(cell) != "" }

// header reads the names of the columns, and determines the separator.
func (t *table) header() error {
	var names []string
	for {
		line, err := t.from.next()
		if err != nil {
			return err
		}
		text := strings.TrimSuffix(string(line), "\r")
		separator := rune(0)
		// Some spreadsheets name the separator in a line before the header.
		if named, ok := strings.CutPrefix(strings.ToLower(text), "sep="); ok && len(named) == 1 {
			separator = rune(named[0])
			if line, err = t.from.next(); err != nil {
				return err
			}
			text = strings.TrimSuffix(string(line), "\r")
		}
		if strings.Trim(text, " ,;\t\"") == "" {
			continue
		}
		if i := strings.IndexAny(text, "\r\x00"); i >= 0 { // the name of a property could otherwise swallow all rows
			return fmt.Errorf(`the name of a column cannot contain %q: end each line with \n or \r\n, and %s`, text[i], t.options.textAdvice())
		}
		if separator == 0 {
			separator = separatorOf(text)
		}
		if names, err = split(text, separator); err != nil {
			return errQuotes
		}
		t.input = &valueReader{from: t.from.from, most: t.from.most}
		t.rows = csv.NewReader(t.input)
		t.rows.Comma, t.rows.FieldsPerRecord, t.rows.ReuseRecord = separator, -1, true
		t.rows.TrimLeadingSpace = len(names) > 1 && strings.HasPrefix(names[1], " ") // a space follows each separator
		break
	}
	t.names, t.before, t.line = names, t.from.line, t.from.line
	for _, name := range names {
		column := columnName(name)
		if !known(column) {
			return fmt.Errorf("the first row must name the columns: %w", unknown("column", name))
		}
		if column != "" && slices.Contains(t.columns, column) {
			return fmt.Errorf("two columns are called %q", name)
		}
		t.columns = append(t.columns, column)
	}
	t.seen.NoBodyColumn = !slices.Contains(t.columns, "body") && !slices.Contains(t.columns, "body_base64")
	return nil
}

// separatorOf returns the separator that splits a header into the most known column names.
func separatorOf(header string) rune {
	best, most := ',', 0
	for _, separator := range ",;\t" {
		names, err := split(header, separator)
		if err != nil {
			continue
		}
		n := 0
		for _, name := range names {
			if column := columnName(name); column != "" && known(column) {
				n++
			}
		}
		if n > most {
			best, most = separator, n
		}
	}
	return best
}

func split(row string, separator rune) ([]string, error) {
	r := csv.NewReader(strings.NewReader(row))
	r.Comma = separator
	return r.Read()
}

// columnName converts a name in the header to the name of a field, for example "Order key" to order_key. The name of a
// property keeps its spelling.
func columnName(name string) string {
	name = strings.TrimSpace(name)
	if n := len(propertyColumn); len(name) > n && strings.EqualFold(name[:n], propertyColumn) {
		return propertyColumn + name[n:]
	}
	return strings.NewReplacer(" ", "_", "-", "_").Replace(strings.ToLower(name))
}

// known reports whether a column is allowed. A column without a name is allowed, but its cells must be empty.
func known(column string) bool {
	return column == "" || column == "at" || strings.HasPrefix(column, propertyColumn) || slices.Contains(names, column)
}

func (t *table) message(row []string) (*client.Message, error) {
	if len(row) > len(t.columns) && strings.Join(row[len(t.columns):], "") != "" || len(row) < len(t.columns) {
		return nil, fmt.Errorf("%d cells, and the first row has %d: a text that holds %q belongs in quotes", len(row), len(t.columns), t.rows.Comma)
	}
	var f fields
	for i, column := range t.columns {
		if row[i] == "" {
			continue
		}
		if err := f.set(column, row[i]); err != nil {
			return nil, fmt.Errorf("column %s: %w", column, err)
		}
	}
	return f.message(t.options)
}

// set sets a field to the text of a cell.
func (f *fields) set(column, cell string) (err error) {
	if name, ok := strings.CutPrefix(column, propertyColumn); ok {
		if f.Properties == nil {
			f.Properties = make(map[string]text)
		}
		f.Properties[name] = text(cell)
		return nil
	}
	switch column {
	case "key":
		f.Key = text(cell)
	case "tag":
		f.Tag = text(cell)
	case "order_key":
		f.OrderKey = text(cell)
	case "unique_key":
		f.UniqueKey = text(cell)
	case "delay":
		f.Delay = text(cell)
	case "deliver_at":
		f.DeliverAt = text(cell)
	case "at":
		f.At = text(cell)
	case "start_within":
		f.StartWithin = text(cell)
	case "invisible":
		f.Invisible = text(cell)
	case "priority":
		f.Priority = text(strings.ToLower(strings.TrimSpace(cell)))
	case "delay_level":
		f.DelayLevel, err = strconv.Atoi(cell)
	case "replace":
		if f.Replace, err = strconv.ParseBool(cell); err != nil {
			return errors.New("true or false is needed")
		}
	case "body":
		f.cell = &cell
	case "properties":
		var more map[string]text
		if err = json.Unmarshal([]byte(cell), &more); errors.Is(err, errHalfCharacter) {
			return err
		} else if err != nil {
			return errors.New(`a JSON object like {"colour":"red"} is needed; or a column properties.colour`)
		}
		if more != nil { // the cell may be null
			maps.Copy(more, f.Properties)
			f.Properties = more
		}
	case "properties_base64":
		err = json.Unmarshal([]byte(cell), &f.PropertiesBase64)
	case "":
		return errors.New("the cell has a value, but its column has no name")
	default:
		var b []byte
		b, err = base64.StdEncoding.DecodeString(cell)
		switch column {
		case "key_base64":
			f.KeyBase64 = b
		case "tag_base64":
			f.TagBase64 = b
		case "order_key_base64":
			f.OrderKeyBase64 = b
		case "unique_key_base64":
			f.UniqueKeyBase64 = b
		case "body_base64":
			f.BodyBase64 = b
		}
	}
	return err
}

// explain adds the line number of the input to an error of the CSV reader.
func (t *table) explain(err error) error {
	if errors.Is(err, errLonger) {
		return fmt.Errorf(`the row after that of line %d: %w; a " may be missing`, t.line, err)
	}
	wrong, ok := errors.AsType[*csv.ParseError](err)
	if !ok || err == io.EOF {
		return err
	}
	line := t.before + wrong.StartLine
	if errors.Is(err, csv.ErrQuote) || errors.Is(err, csv.ErrBareQuote) {
		return at(line, errQuotes)
	}
	return at(line, wrong.Err)
}
