package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/rivo/uniseg"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTableFitsThePageWithoutLosingText(t *testing.T) {
	rows := [][]string{{"주문-0", "committed", "-"}, {"orders-1", "aborted", "the coordinator reports CompleteAbort for\tit"}}
	const whole = `ID        RESULT     DETAIL
주문-0    committed  -
orders-1  aborted    the coordinator reports CompleteAbort for\tit
`
	for columns, want := range map[string]string{"": whole, "66": whole, "40": `ID        RESULT
주문-0    committed
orders-1  aborted
  detail: the coordinator reports
          CompleteAbort for\tit
`} {
		var out strings.Builder
		a := &app{stdout: &out, getenv: func(string) string { return columns }}
		require.NoError(t, printTable(a, rows, []string{"ID", "RESULT", "DETAIL"}, func(row []string) []string { return row }))
		require.Equal(t, want, out.String())
	}
}

func TestTableGivesALongIDItsOwnLine(t *testing.T) {
	var out strings.Builder
	a, long := &app{stdout: &out, getenv: func(string) string { return "80" }}, strings.Repeat("x", 75)
	require.NoError(t, printTable(a, []string{long, "short"}, []string{"ID", "STATE"}, func(id string) []string { return []string{id, "Ongoing"} }))
	require.Equal(t, "ID     STATE\n"+long+"\n       Ongoing\nshort  Ongoing\n", out.String())
}

func TestPipeIgnoresCOLUMNS(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	defer w.Close()
	require.Zero(t, (&app{getenv: func(string) string { return "80" }}).pageOf(w))
}

func TestParagraphNeverBreaksAWord(t *testing.T) {
	id := strings.Repeat("x", 50)
	require.Equal(t, "ID  "+id+"\n    is open\n", page(40).paragraph("ID  ", id+" is open"))
}

func TestHelpFits80Columns(t *testing.T) {
	subcommand := regexp.MustCompile(`(?m)^  ([a-z]+) +[A-Z]`)
	commands := []string{""}
	for i := 0; i < len(commands); i++ {
		help := invocation{}.expect(t, exitOK, strings.Fields(commands[i]+" --help")...).stdout
		for line := range strings.Lines(help) {
			assert.LessOrEqual(t, uniseg.StringWidth(line), 80, "ktxn%s: %s", commands[i], line)
		}
		_, list, _ := strings.Cut(help, "Available Commands:")
		for _, match := range subcommand.FindAllStringSubmatch(list, -1) {
			commands = append(commands, commands[i]+" "+match[1])
		}
	}
	require.Contains(t, commands, " dlq replay")
}
