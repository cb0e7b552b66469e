package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// format is the value of --output.
type format string

const (
	formatText format = "text"
	formatJSON format = "json"
)

func (f *format) String() string { return string(*f) }
func (f *format) Type() string   { return "format" }

func (f *format) Set(value string) error {
	*f = format(value)
	if *f != formatText && *f != formatJSON {
		return errors.New("it must be text or json")
	}
	return nil
}

// escape makes text from the cluster or from a file safe for a terminal.
func escape(s string) string {
	var b strings.Builder
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		if strconv.IsPrint(r) && (r != utf8.RuneError || size > 1) {
			b.WriteString(s[:size])
		} else {
			quoted := strconv.Quote(s[:size])
			b.WriteString(quoted[1 : len(quoted)-1])
		}
		s = s[size:]
	}
	return b.String()
}

// printJSON writes one object on one line.
func printJSON[T any](w io.Writer, v T) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	// encoding/json leaves C1 controls and direction overrides as they are.
	var b strings.Builder
	for _, r := range string(line) {
		if r <= 0xffff && !strconv.IsPrint(r) {
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	_, err = fmt.Fprintln(w, b.String())
	return err
}

// printTable writes rows as aligned columns, or each as a JSON object.
func printTable[T any](a *app, rows []T, header []string, cells func(T) []string) error {
	return printTableSeq(a, slices.Values(rows), header, cells)
}

// printTableSeq is printTable for rows that are too many for a slice.
func printTableSeq[T any](a *app, rows iter.Seq[T], header []string, cells func(T) []string) error {
	out := bufio.NewWriter(a.stdout)
	if a.format == formatJSON {
		for row := range rows {
			if err := printJSON(out, row); err != nil {
				return err
			}
		}
		return out.Flush()
	}
	writeTable(out, a.pageOf(a.stdout), rows, header, cells)
	return out.Flush()
}

// notef writes a message for the operator that is not a result.
func (a *app) notef(format string, args ...any) {
	fmt.Fprint(a.stderr, a.pageOf(a.stderr).paragraph("", fmt.Sprintf(format, args...)))
}
