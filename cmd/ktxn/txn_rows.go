package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/clientconfig"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	preparedTextPrefix = "ktxn1:"

	maxRowBytes   = 64 << 10 // twice the longest transactional ID
	maxInputBytes = 1 << 30
	maxInputRows  = 1_000_000
	maxBadRows    = 10
)

// txnRowsOfArgs reads arguments that are transactional IDs or PreparedTxn texts.
func txnRowsOfArgs(args []string) ([]txnRow, error) {
	rows := make([]txnRow, len(args))
	for i, arg := range args {
		var err error
		if strings.HasPrefix(arg, preparedTextPrefix) {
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
		p.errs = append(p.errs, fmt.Errorf("line %d: it is longer than %d KiB; write one transaction per line", n+1, maxRowBytes>>10))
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
	case isBlank, isSeparatorHint:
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
	if p.columns != nil && p.columns.count > 1 {
		txn, err = p.columns.parse(raw)
	} else {
		txn, err = parseTxnRow(line)
	}
	if err == nil {
		p.keep(n, txn)
	}
	return err
}

func (p *rowParser) keep(line int, txn txnsession.PreparedTxn) {
	p.rows.add(txnRow{line: line, txn: txn})
	if p.table != nil || isObserved(txn) {
		p.rows.observed++
	}
}

var rowSeparators = []rune{'\t', ';', ',', ' '}

// parseTxnRow reads a line in any of the forms.
func parseTxnRow(line string) (txnsession.PreparedTxn, error) {
	switch {
	case strings.HasPrefix(line, preparedTextPrefix) && strings.TrimRight(line, ",;") != line:
		return txnsession.PreparedTxn{}, errors.New("it ends with a separator; remove that, or quote the text if it is part of the ID")
	case strings.HasPrefix(line, preparedTextPrefix): // it may contain any separator
		return parsePreparedText(line)
	case strings.HasPrefix(line, `{"`):
		var object struct {
			Prepared string `json:"prepared"`
		}
		if json.Unmarshal([]byte(line), &object) != nil || object.Prepared == "" {
			return txnsession.PreparedTxn{}, errors.New(`expected a JSON object with "prepared", which list prints only for the state Ongoing`)
		}
		return parsePreparedText(object.Prepared)
	}
	var first error
	for _, separator := range rowSeparators {
		fields := splitRow(line, separator)
		for len(fields) > 0 && fields[len(fields)-1] == "" {
			fields = fields[:len(fields)-1]
		}
		if len(fields) == 1 && strings.HasPrefix(fields[0], preparedTextPrefix) {
			return parsePreparedText(fields[0])
		}
		if len(fields) != 3 {
			continue
		}
		txn, err := parseTxnFields(fields[0], fields[1], fields[2])
		if err == nil {
			return txn, nil
		}
		if first == nil {
			first = err
		}
	}
	if first == nil {
		first = errRowForm
	}
	return txnsession.PreparedTxn{}, first
}

// splitRow returns the fields of a CSV line, or nil if it is not valid. Only quoted fields keep their padding.
func splitRow(line string, separator rune) []string {
	if separator == ' ' {
		line = strings.TrimFunc(line, isRowPadding)
		if !strings.Contains(line, `"`) {
			return strings.Fields(line)
		}
	}
	r := csv.NewReader(strings.NewReader(line))
	r.Comma = separator
	r.TrimLeadingSpace = separator != '\t' // trimming would drop empty fields between tabs
	fields, err := r.Read()
	if err != nil {
		return nil
	}
	for i := range fields {
		if _, column := r.FieldPos(i); column > len(line) || line[column-1] != '"' {
			fields[i] = strings.TrimFunc(fields[i], isRowPadding)
		}
	}
	return fields
}

func parsePreparedText(text string) (txnsession.PreparedTxn, error) {
	txn, err := txnsession.ParsePreparedTxn(text)
	if err != nil {
		return txn, errors.New(txnErrorText(err))
	}
	return txn, checkTxnID(txn.TransactionalID)
}

func parseTxnFields(id, producerID, epoch string) (txn txnsession.PreparedTxn, _ error) {
	digits := func(field string) string { return strings.TrimSuffix(strings.TrimSpace(field), ".0") } // as data frames export integers
	pid, err := strconv.ParseUint(digits(producerID), 10, 63)
	if err != nil {
		return txn, fmt.Errorf("the producer ID is %s; it must be a number of plain digits", clientconfig.Quote(producerID))
	}
	e, err := strconv.ParseUint(digits(epoch), 10, 15)
	if err != nil {
		return txn, fmt.Errorf("the epoch is %s; it must be a number from 0 to 32767", clientconfig.Quote(epoch))
	}
	return txnsession.PreparedTxn{TransactionalID: id, ProducerID: int64(pid), ProducerEpoch: int16(e), TransactionVersion: -1}, checkTxnID(id)
}

// rowColumns is the layout that a header gives. An index is -1 if the column is missing.
type rowColumns struct {
	separator                       rune
	count                           int
	prepared, id, producerID, epoch int
}

// parseRowHeader returns nil unless the line names the columns that identify a transaction.
func parseRowHeader(line string) *rowColumns {
	for _, separator := range rowSeparators {
		names := splitRow(line, separator)
		for i, name := range names {
			names[i] = strings.NewReplacer(" ", "", "_", "", "-", "", ".", "").Replace(strings.ToLower(name))
		}
		find := func(alternatives ...string) int {
			for _, name := range alternatives {
				if i := slices.Index(names, name); i >= 0 {
					return i
				}
			}
			return -1
		}
		c := rowColumns{
			separator: separator, count: len(names), prepared: find("preparedtxn", "prepared"),
			id: find("transactionalid", "transactionid", "txnid", "id"), producerID: find("producerid", "pid"), epoch: find("producerepoch", "epoch"),
		}
		// "prepared,7,0" is a row, and "Prepared transactions" a title.
		isRow := len(names) == 3 && strings.Trim(names[1]+names[2], "0123456789") == ""
		namesPrepared := c.prepared >= 0 && !isRow && separator != ' '
		namesIDAndIdentity := min(c.id, c.producerID, c.epoch) >= 0
		if namesPrepared || namesIDAndIdentity {
			return &c
		}
	}
	return nil
}

func (c *rowColumns) parse(line string) (txnsession.PreparedTxn, error) {
	fields := splitRow(line, c.separator)
	lacksFields := len(fields) <= max(c.prepared, c.id, c.producerID, c.epoch)
	hasExtraFields := len(fields) > c.count && strings.Join(fields[c.count:], "") != ""
	switch {
	case lacksFields, hasExtraFields:
		return txnsession.PreparedTxn{}, fmt.Errorf("expected %d fields separated by %q, as in the header; quote a field that contains the separator", c.count, c.separator)
	case c.prepared >= 0:
		return parsePreparedText(fields[c.prepared])
	}
	return parseTxnFields(fields[c.id], fields[c.producerID], fields[c.epoch])
}
