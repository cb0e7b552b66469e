package main

import (
	"fmt"
	"io"
	"iter"
	"os"
	"strconv"
	"strings"

	"github.com/rivo/uniseg"
	"golang.org/x/term"
)

// page is the number of columns that text must fit. It is 0 for a pipe or a file, where a script expects
// each row or message on one line. No text is ever cut, and no word is broken, so an ID can be copied.
type page int

const (
	narrowestPage = 40
	columnGap     = 2

	firstColumnPercent = 64 // at most, which leaves room for list's STATE in 80 columns
)

// pageOf returns the page of stdout or stderr. COLUMNS does not apply to a pipe, because a script may inherit it.
func (a *app) pageOf(stream io.Writer) page {
	f, isFile := stream.(*os.File)
	if isFile && !isTerminal(f) {
		return 0
	}
	if columns, err := strconv.Atoi(a.getenv("COLUMNS")); err == nil && columns > 0 {
		return page(max(columns, narrowestPage))
	}
	if !isFile {
		return 0
	}
	if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
		return page(max(columns, narrowestPage))
	}
	return 80 // a container's terminal may have no size
}

// paragraph returns the label and the escaped text, with a final newline. Further lines begin below the text.
func (p page) paragraph(label, text string) string {
	return p.fill(label, strings.Split(escape(text), " "))
}

// fill is paragraph for words that are already escaped, and may contain spaces.
func (p page) fill(label string, words []string) string {
	if p == 0 {
		return label + strings.Join(words, " ") + "\n"
	}
	var b strings.Builder
	b.WriteString(label)
	indent := uniseg.StringWidth(label)
	column := indent
	for i, word := range words {
		width := uniseg.StringWidth(word)
		if column > indent && column+1+width > int(p) {
			b.WriteString("\n" + strings.Repeat(" ", indent))
			column = indent
		} else if i > 0 {
			b.WriteByte(' ')
			column++
		}
		b.WriteString(word)
		column += width
	}
	return b.String() + "\n"
}

// pasteLine returns a command from shell.Join on a line of its own. It is never wrapped, since a part of a
// command can do something else than the whole.
func pasteLine(command string) string { return "    " + escape(command) + "\n" }

// table lays out rows in aligned columns. The columns that do not fit the page go below their row.
// A long first cell gets a line of its own, as in df, so that one long ID does not push down the cells of every row.
type table struct {
	page   page
	header []string
	widths []int
}

// writeTable reads rows twice, so that it need not hold the text of a million.
func writeTable[T any](w io.Writer, p page, rows iter.Seq[T], header []string, cells func(T) []string) {
	t := newTable(p, header)
	for row := range rows {
		t.measure(cells(row))
	}
	fmt.Fprint(w, t.formatHeader())
	for row := range rows {
		fmt.Fprint(w, t.format(cells(row)))
	}
}

func newTable(p page, header []string) *table {
	t := &table{p, header, make([]int, len(header))}
	t.measure(header)
	return t
}

// measure widens the columns to fit a row. It must be called for every row before any is formatted.
func (t *table) measure(cells []string) {
	for i, cell := range cells {
		width := uniseg.StringWidth(escape(cell))
		if standsAlone := i == 0 && t.page > 0 && width > int(t.page)*firstColumnPercent/100; !standsAlone {
			t.widths[i] = max(t.widths[i], width)
		}
	}
}

// fitting returns the number of columns that fit side by side.
func (t *table) fitting() int {
	used := 0
	for i, width := range t.widths {
		if t.page > 0 && i > 0 && used+width > int(t.page) {
			return i
		}
		used += width + columnGap
	}
	return len(t.widths)
}

func (t *table) formatHeader() string { return t.format(t.header[:t.fitting()]) }

func (t *table) format(cells []string) string {
	var line, below strings.Builder
	last := t.fitting() - 1
	for i, cell := range cells {
		cell = escape(cell)
		switch {
		case i == 0 && last > 0 && uniseg.StringWidth(cell) > t.widths[0]:
			line.WriteString(cell + "\n" + strings.Repeat(" ", t.widths[0]+columnGap))
		case i < last:
			line.WriteString(cell + strings.Repeat(" ", t.widths[i]-uniseg.StringWidth(cell)+columnGap))
		case i == last:
			line.WriteString(cell + "\n")
		case cell != "" && cell != "-":
			below.WriteString(t.page.paragraph("  "+strings.ToLower(t.header[i])+": ", cell))
		}
	}
	return line.String() + below.String()
}
