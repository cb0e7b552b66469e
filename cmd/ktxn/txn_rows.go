package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/ktxn/ktxn/txnsession"
)

const (
	maxRowBytes   = 1 << 20 // a PreparedTxn text with 70,000 partitions
	maxInputBytes = 1 << 30
	maxInputRows  = 1_000_000
	maxBadRows    = 10
)

// preparedTextStart matches the start of each version of the PreparedTxn text.
var preparedTextStart = regexp.MustCompile(`^ktxn[12]:`)

func isPreparedText(s string) bool { return preparedTextStart.MatchString(s) }

// txnRowsOfArgs reads arguments that are transactional IDs or PreparedTxn texts.
func txnRowsOfArgs(args []string) ([]txnRow, error) {
	rows := make([]txnRow, len(args))
	for i, arg := range args {
		var err error
		if isPreparedText(arg) {
			rows[i].txn, err = parsePreparedText(arg)
		} else {
			rows[i].txn.TransactionalID = arg
			rows[i].onlyID = true
			err = checkTxnID(arg)
		}
		if err != nil {
			return nil, exitf(exitUsage, "argument %d: %w", i+1, err)
		}
	}
	return rows, nil
}

// readTxnRows reads a whole file, or stdin if path is "-". It fails if any row is bad.
func (a *app) readTxnRows(ctx context.Context, path string) (*txnStore, error) {
	parsed := make(chan *rowParser, 1)
	go func() { // a pipe may block forever
		p := new(rowParser)
		if path == "-" {
			p.read(a.stdin)
		} else if f, err := os.Open(path); err != nil {
			p.errs = append(p.errs, err)
		} else {
			p.read(f)
			_ = f.Close()
		}
		parsed <- p
	}()
	var p *rowParser
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case p = <-parsed:
	}
	if len(p.errs) > 0 {
		last := len(p.errs) - 1
		for _, err := range p.errs[:last] {
			a.notef("ktxn: %v", err)
		}
		return nil, exitf(exitUsage, "%w; nothing was changed", p.errs[last])
	}
	if p.skipped > 0 {
		a.notef("line %d is taken for a header; the rows are those after it", p.skipped)
	}
	if p.rows.count == 0 {
		if path == "-" {
			path = "stdin"
		}
		a.notef("warning: %s is empty: it names no transaction", path)
	}
	return &p.rows, nil
}

// rowParser reads PreparedTxn texts, rows of an ID, a producer ID and an epoch, JSON objects, and the table of list.
type rowParser struct {
	rows txnStore
	errs []error

	// begun reports whether a line has been read that is not blank, a comment or part of list's table.
	begun bool
	// columns is the layout from a header with known column names, or nil if there was none.
	columns *rowColumns
	// table is the layout from the header that list prints, or nil if there was none.
	table *txnTable
	// skipped is the number of the line that was taken for a header although it has unknown names or follows
	// a title. It is 0 if there is no such line.
	skipped int
}

// hasNoHeaderOrRow reports whether the parser has recognized neither a header nor a valid row so far.
func (p *rowParser) hasNoHeaderOrRow() bool {
	return p.columns == nil && p.table == nil && p.rows.count == 0
}

// skipTitle treats the lines above a header as a title, and discards their errors.
func (p *rowParser) skipTitle(headerLine int) {
	p.errs = nil
	p.skipped = headerLine
}

// read parses the lines of r into p.rows, and collects up to maxBadRows errors of bad lines in p.errs.
func (p *rowParser) read(r io.Reader) {
	lines := bufio.NewScanner(transform.NewReader(r, utf.BOMOverride(transform.Nop)))
	lines.Buffer(nil, maxRowBytes)
	lines.Split(scanAnyLines)
	n := 0 // the number of the last line read
	size := 0
	for len(p.errs) < maxBadRows && lines.Scan() {
		n++
		size += len(lines.Bytes()) + 1
		err := p.add(n, lines.Text())
		switch {
		case p.rows.count > maxInputRows || size > maxInputBytes:
			p.errs = append(p.errs, fmt.Errorf("line %d: the input exceeds %d rows or %d GiB; split it", n, maxInputRows, maxInputBytes>>30))
			return
		case errors.Is(err, errTxnTableTooNarrow): // it explains the errors before it
			p.errs = []error{fmt.Errorf("line %d: %w", n, err)}
			return
		case err != nil:
			p.errs = append(p.errs, fmt.Errorf("line %d: %w", n, err))
		}
	}
	p.rows.seal()
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		p.errs = append(p.errs, fmt.Errorf("line %d: it is longer than %d MiB; write one transaction per line", n+1, maxRowBytes>>20))
	case err != nil:
		p.errs = append(p.errs, err)
	case p.skipped > 0 && p.hasNoHeaderOrRow() && len(p.errs) == 0:
		p.errs = append(p.errs, fmt.Errorf("line %d: %w", p.skipped, errRowForm))
	}
}

// scanAnyLines is bufio.ScanLines for lines that end with LF, CRLF or CR.
func scanAnyLines(data []byte, atEOF bool) (advance int, line []byte, _ error) {
	i := bytes.IndexAny(data, "\r\n")
	switch {
	case i < 0:
		return bufio.ScanLines(data, atEOF)
	case bytes.HasPrefix(data[i:], []byte("\r\n")):
		return i + 2, data[:i], nil
	case data[i] == '\r' && i == len(data)-1 && !atEOF:
		return 0, nil, nil // LF may follow
	}
	return i + 1, data[:i], nil
}

var errRowForm = errors.New("expected a PreparedTxn text, or a transactional ID, producer ID and epoch; quote an ID that contains the separator; " +
	"the output of list needs its header or -o json")

var (
	// sqlDecoration matches the rules and the row count in the tables that psql, mysql and sqlite3 print.
	sqlDecoration = regexp.MustCompile(`^([-+| ]+|\(\d+ rows?\)|\d+ rows? in set.*)$`)
	// textAndColumn matches a PreparedTxn text that such a client has followed with another column.
	textAndColumn = regexp.MustCompile(preparedTextStart.String() + `.*(\t|\||  )`)
)

// isRowPadding includes the byte order mark, which concatenated files have in the middle.
func isRowPadding(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' || r == '\u200b' }

// add parses line number n, which may be a row, a header, a comment or blank.
func (p *rowParser) add(n int, raw string) error {
	line := strings.TrimFunc(raw, isRowPadding)
	table := parseTxnTableHeader(raw)
	isBlank := strings.Trim(line, ",;\t \"\x1a") == ""
	// A spreadsheet's CSV file may name its separator in the first line.
	isSeparatorHint := !p.begun && len(line) == len("sep=;") && strings.HasPrefix(line, "sep=")
	// In a narrow terminal, list prints the state below its row.
	state, hasStateLabel := strings.CutPrefix(line, "state: ")
	isWrappedState := hasStateLabel && slices.Contains(txnStates, state)
	switch {
	case !utf8.ValidString(line) || strings.ContainsRune(line, 0):
		return errors.New("it is not UTF-8 text; save the file as UTF-8")
	case isBlank, isSeparatorHint, sqlDecoration.MatchString(line):
		return nil
	case table != nil:
		if p.begun && p.hasNoHeaderOrRow() {
			p.skipTitle(n)
		}
		p.table = table
		return nil
	case isWrappedState && p.skipped > 0:
		return errTxnTableTooNarrow
	case p.table != nil:
		txn, err := p.table.parse(raw)
		if err == nil && txn.TransactionalID != "" {
			p.keep(n, txn)
		}
		return err
	case line[0] == '#':
		if txn, err := parseTxnRow(line); err == nil && txn.TransactionalID != "#" && !strings.HasPrefix(line, "# ") {
			return errors.New("it may be a comment or a row; put a space after #, or quote the ID")
		}
		return nil
	case p.columns == nil && p.rows.count == 0:
		isFirst := !p.begun
		p.begun = true
		p.columns = parseRowHeader(raw)
		if p.columns != nil {
			if !isFirst {
				p.skipTitle(n)
			}
			return nil
		}
		if isFirst && !strings.ContainsAny(line, "0123456789{") { // every row has digits
			p.skipped = n
			return nil
		}
	}
	var txn txnsession.PreparedTxn
	var err error
	switch {
	case p.columns != nil && p.columns.count > 1:
		txn, err = p.columns.parse(raw)
	case p.columns == nil && textAndColumn.MatchString(line):
		err = errors.New("it seems to have several columns; select only the text, add a header that names its column prepared, or quote it if this is all one ID")
	default:
		txn, err = parseTxnRow(line)
	}
	if err == nil {
		p.keep(n, txn)
	}
	return err
}

func (p *rowParser) keep(line int, txn txnsession.PreparedTxn) {
	p.rows.add(txnRow{line: line, txn: txn})
	if p.table != nil || p.columns.isDescription() {
		p.rows.listed++
	}
}
