package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
)

// hangingText has a paragraph for each transaction, with all partitions that it holds for the same reason.
func hangingText(p page, rows []hangingRow) string {
	var paragraphs [][]hangingRow
	index := make(map[string]int)
	for _, row := range rows {
		key := fmt.Sprintln(row.ProducerID, row.ProducerEpoch, row.Detail, row.Evidence)
		if row.Fix == "" && (row.Cause == hanging.LostMarker || row.Cause == hanging.Orphaned) {
			// Transactions with opposite outcomes can share an epoch, so each partition is a decision of its own.
			key += fmt.Sprintln(row.Topic, row.Partition)
		}
		if _, has := index[key]; !has {
			index[key] = len(paragraphs)
			paragraphs = append(paragraphs, nil)
		}
		paragraphs[index[key]] = append(paragraphs[index[key]], row)
	}
	var b strings.Builder
	for _, held := range paragraphs {
		b.WriteString(hangingParagraph(p, held) + "\n")
	}
	return b.String()
}

func hangingParagraph(p page, held []hangingRow) string {
	var b strings.Builder
	txn := held[0]
	b.WriteString(hangingTitle(p, txn))
	for _, row := range held {
		place := fmt.Sprintf("%s partition %d at offset %d", row.Topic, row.Partition, row.Offset)
		if row.Group != "" {
			place += fmt.Sprintf(" (group %q)", row.Group)
		}
		place += " since " + hanging.Timestamp(row.Since)
		if age := time.Since(row.Since); age >= 0 {
			place += fmt.Sprintf(" (%v)", age.Truncate(time.Second))
		}
		b.WriteString(hangingField(p, "holds", place))
	}
	b.WriteString(hangingField(p, "why", txn.Detail))
	if txn.Fix != "" {
		b.WriteString(hangingField(p, "outcome", fmt.Sprintf("%s: %s", txn.Outcome, txn.Evidence)))
		b.WriteString(hangingField(p, "fix", "write the missing marker:"))
		for _, row := range held {
			b.WriteString(pasteLine(row.Fix))
		}
	} else if txn.Evidence != "" {
		b.WriteString(hangingField(p, "outcome", "not proven: "+txn.Evidence))
	}
	return b.String() + hangingChoicesText(p, txn.Choices)
}

// hangingTitle keeps an ID on one line even if it has spaces.
func hangingTitle(p page, txn hangingRow) string {
	producer := fmt.Sprintf("ID %d, epoch %d", txn.ProducerID, txn.ProducerEpoch)
	if txn.TransactionalID == "" {
		return "Producer " + producer + "\n"
	}
	return p.fill("", []string{"Transactional ID", strconv.Quote(txn.TransactionalID) + ",", "producer " + producer})
}

func hangingField(p page, label, text string) string {
	return p.paragraph(fmt.Sprintf("  %-9s", label), text)
}

func hangingChoicesText(p page, choices []hangingChoice) string {
	var b strings.Builder
	for _, c := range choices {
		b.WriteString(hangingField(p, string(c.Outcome), "only if "+c.Condition+":") + pasteLine(c.Command))
	}
	return b.String()
}

// noteExamined says what a verdict such as "nothing hangs" covers.
func (a *app) noteExamined(scope hanging.Scope, report hanging.Report) {
	e := report.Examined
	text := hangingNames("topic", e.Topics)
	switch {
	case len(e.Groups) > 0:
		text += ", and the offsets of " + hangingNames("group", e.Groups)
	case len(e.Topics) == 0:
	case scope.Partition != nil:
		text = fmt.Sprintf("only partition %d of %s", *scope.Partition, text)
	case slices.Contains(e.Topics, "__consumer_offsets"):
		text += ", including the groups' offsets"
	case len(scope.Topics) > 0 && scope.Group == "":
		text += "; found no group with offsets there"
	}
	a.notef("Examined: %s.", text)
	for _, except := range e.Except {
		a.notef("That excludes %s.", except)
	}
	if age := report.OldestOmitted; age > 0 {
		a.notef("Younger transactions are open, the oldest for %v; see hanging --older-than.", age.Round(time.Second))
	}
}

// hangingNames lists a few names, and counts more.
func hangingNames(noun string, names []string) string {
	if len(names) == 0 || len(names) > 5 {
		return countOf(len(names), noun)
	}
	if len(names) > 1 {
		noun += "s"
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = strconv.Quote(name)
	}
	return noun + " " + strings.Join(quoted, ", ")
}

func (a *app) noteGap(gap hanging.Gap) {
	switch {
	case gap.Topic == "":
		a.notef("Not examined: %s", gap.Reason)
	case len(gap.Partitions) == 0:
		a.notef("Not examined: %s: %s", gap.Topic, gap.Reason)
	case len(gap.Partitions) == 1:
		a.notef("Not examined: %s partition %d: %s", gap.Topic, gap.Partitions[0], gap.Reason)
	default:
		a.notef("Not examined: %s partitions %s: %s", gap.Topic, partitionRanges(gap.Partitions), gap.Reason)
	}
}

// partitionRanges formats sorted numbers as in "0-3,7".
func partitionRanges(sorted []int32) string {
	var ranges []string
	for i := 0; i < len(sorted); i++ {
		first := sorted[i]
		for i+1 < len(sorted) && sorted[i+1] == sorted[i]+1 {
			i++
		}
		if text := strconv.Itoa(int(first)); sorted[i] == first {
			ranges = append(ranges, text)
		} else {
			ranges = append(ranges, text+"-"+strconv.Itoa(int(sorted[i])))
		}
	}
	return strings.Join(ranges, ",")
}
