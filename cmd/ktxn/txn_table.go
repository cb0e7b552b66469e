package main

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/rivo/uniseg"

	"github.com/ktxn/ktxn/txnsession"
)

const txnUseJSON = "use 'ktxn list --state ongoing -o json'"

var (
	txnTableHeader = regexp.MustCompile(`^(\s*)(TRANSACTIONAL ID  +)PRODUCER ID  +EPOCH  +STATE(  +AGE(  +PARTITIONS)?)?\s*$`)
	// An ID may look like several cells, but the cells after the state cannot. So the longest match is the ID.
	txnTableRow = regexp.MustCompile(`^(.*  )(\d+)  +(\d+)  +([A-Za-z]+)(?:  +\S+(?:  +\S+(?: \S+)*)?)?$`)
	// At a narrow terminal, the last cells are below their row.
	txnTableOverflow = regexp.MustCompile(`^ +(age: \S+|(partitions:)?( [\w.-]+:[\d,]*)+)$`)

	errTxnTableTooNarrow = errors.New("the table was printed too narrow to have each ID and its STATE on one line; " + txnUseJSON)
)

// txnTableID returns the cell of an ID. A space at either end would be taken for padding, so it is escaped.
func txnTableID(id string) string {
	if rest, ok := strings.CutPrefix(id, " "); ok {
		id = `\x20` + rest
	}
	if rest, ok := strings.CutSuffix(id, " "); ok {
		id = rest + `\x20`
	}
	return id
}

// txnTable reads the table that list prints.
type txnTable struct {
	indent  string // indent precedes each line if the table was pasted into other text.
	idWidth int    // idWidth is the width of the ID column, including its padding.
}

// parseTxnTableHeader returns nil unless the line is the header of list.
func parseTxnTableHeader(line string) *txnTable {
	m := txnTableHeader.FindStringSubmatch(strings.TrimPrefix(line, "\ufeff"))
	if m == nil {
		return nil
	}
	return &txnTable{indent: m[1], idWidth: len(m[2])}
}

// parse returns the zero value for a comment, and for a line that continues a row.
func (t *txnTable) parse(line string) (none txnsession.PreparedTxn, _ error) {
	line = strings.TrimRightFunc(strings.TrimPrefix(line, t.indent), isRowPadding)
	hasHash := strings.HasPrefix(strings.TrimSpace(line), "#")
	m := txnTableRow.FindStringSubmatch(line)
	if m == nil {
		if hasHash || txnTableOverflow.MatchString(line) {
			return none, nil
		}
		return none, errors.New("it is not a row of the table above it; remove it, or " + txnUseJSON)
	}
	switch id, state := strings.TrimRight(m[1], " "), m[4]; {
	case id == "": // it is on the line above, unless that was edited
		return none, errTxnTableTooNarrow
	case hasHash && uniseg.StringWidth(m[1]) > t.idWidth: // the inserted # has shifted the cells
		return none, nil
	case hasHash:
		return none, errors.New("it may be a comment or a row; remove it, or " + txnUseJSON)
	case state != stateOngoing: // under TV2, the row's epoch is that of the writer's next transaction
		return none, fmt.Errorf("the state is %s, so the row names no open transaction; remove it, or %s", state, txnUseJSON)
	case strings.Contains(escape(txnTableID(id)), `\`): // list prints a tab and the two characters \t alike
		return none, errors.New("the ID has a backslash or whitespace that is ambiguous in a table; " + txnUseJSON)
	default:
		return parseTxnFields(id, m[2], m[3])
	}
}
