package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/query"
	"github.com/ktxn/ktxn/internal/topicname"
)

// Limits on what a listing keeps in memory.
const (
	maxCauses       = 1000
	maxCauseBytes   = 1000
	maxCauseSources = 20
	letterPageRows  = 1000
	letterCellBytes = 160 // of a header in a table
)

type dlqListFlags struct{ records, pending bool }

func (a *app) dlqListCommand() *cobra.Command {
	var flags dlqListFlags
	cmd := &cobra.Command{
		Use:   "list TOPIC",
		Short: "List dead letters by cause",
		Long: `List the committed dead letters in TOPIC, grouped by cause. Causes that differ only in
numbers or IDs share a row. A dead letter is pending until a replay has sent or skipped it.`,
		Args: cobra.MatchAll(cobra.ExactArgs(1), validTopicNames),
		RunE: func(cmd *cobra.Command, args []string) error { return a.listDeadLetters(cmd.Context(), args[0], flags) },
	}
	cmd.Flags().BoolVar(&flags.records, "records", false, "list each dead letter")
	cmd.Flags().BoolVar(&flags.pending, "pending", false, "list only the dead letters that are not replayed yet")
	return cmd
}

// letterListing prints dead letters. isPending is nil if the replay's position is unknown.
type letterListing interface {
	add(d deadLetter, isPending *bool) error
	flush() error
}

func (a *app) listDeadLetters(ctx context.Context, topic string, flags dlqListFlags) error {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	state, err := readReplayState(ctx, c, topic)
	hasPositions := err == nil
	if denied := err; !flags.pending && (errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)) {
		state = new(replayState)
		if state.letters, err = query.TakeSnapshot(ctx, door.Of(c.nc), topic); err == nil {
			a.notef("Cannot tell which dead letters are pending: %v", denied)
		}
	}
	if err != nil {
		return err
	}
	var listing letterListing = &causeListing{a: a, causes: make(map[string]*causeRow)}
	if flags.records {
		listing = &recordListing{a: a}
	}
	var total, pending int64
	for i, p := range state.letters.Partitions {
		from, position := p.Start, state.next(int32(i))
		if flags.pending {
			from = position
		}
		if err := state.letters.Read(ctx, int32(i), from, func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				var isPending *bool
				if hasPositions {
					isPending = new(r.Offset >= position)
				}
				if total++; r.Offset >= position {
					pending++
				}
				if err := listing.add(deadLetter{r}, isPending); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	if err := listing.flush(); err != nil {
		return err
	}
	if hasPositions {
		a.notef("Dead letters: %d listed, %d not replayed yet.", total, pending)
	} else {
		a.notef("Dead letters: %d listed.", total)
	}
	a.noteUnreachableLetters(state)
	return nil
}

// causeRow summarizes the dead letters with one cause.
type causeRow struct {
	Cause        string      `json:"cause"` // of the example
	Count        int64       `json:"count"`
	Pending      *int64      `json:"pending"`
	SourceTopics []string    `json:"source_topics"`
	First        time.Time   `json:"first"`
	Last         time.Time   `json:"last"`
	Example      letterPlace `json:"example"`
}

type causeListing struct {
	a      *app
	causes map[string]*causeRow // by causePattern
}

// variableText matches a UUID, or a run of words with digits, such as 17, -1.5s, 10.0.0.1:80 or 0xc01f.
var variableText = regexp.MustCompile(`[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|-?\w*\d\w*([.:-]\w*\d\w*)*`)

// causePattern is equal for causes that differ only in numbers and IDs. It has no digit.
func causePattern(cause string) string { return variableText.ReplaceAllLiteralString(cause, "#") }

func (l *causeListing) add(d deadLetter, isPending *bool) error {
	cause, at := clipHeader(d.cause(), maxCauseBytes), d.Timestamp.UTC()
	pattern := causePattern(cause)
	if l.causes[pattern] == nil && len(l.causes) >= maxCauses {
		cause, pattern = "(other causes)", "0"
	}
	row := l.causes[pattern]
	if row == nil {
		row = &causeRow{Cause: cause, SourceTopics: []string{}, First: at, Last: at, Example: d.place()}
		if isPending != nil {
			row.Pending = new(int64)
		}
		l.causes[pattern] = row
	}
	if row.Count++; isPending != nil && *isPending {
		*row.Pending++
	}
	if at.Before(row.First) {
		row.First = at
	}
	if at.After(row.Last) {
		row.Last = at
	}
	source := clipHeader(d.sourceTopic(), topicname.MaxLen)
	if i, found := slices.BinarySearch(row.SourceTopics, source); !found && source != "" && len(row.SourceTopics) < maxCauseSources {
		row.SourceTopics = slices.Insert(row.SourceTopics, i, source)
	}
	return nil
}

func (l *causeListing) flush() error {
	rows := slices.SortedFunc(maps.Values(l.causes), func(a, b *causeRow) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Cause, b.Cause))
	})
	if len(rows) == 0 {
		return nil
	}
	return printTable(l.a, rows, []string{"COUNT", "PENDING", "SOURCE", "FIRST", "LAST", "EXAMPLE", "CAUSE"}, func(r *causeRow) []string {
		pending := "?"
		if r.Pending != nil {
			pending = strconv.FormatInt(*r.Pending, 10)
		}
		return []string{
			strconv.FormatInt(r.Count, 10), pending, letterCell(strings.Join(r.SourceTopics, ",")),
			recordTime(r.First), recordTime(r.Last), r.Example.String(), letterCell(r.Cause),
		}
	})
}

func letterCell(text string) string { return cmp.Or(clipHeader(text, letterCellBytes), "-") }

// letterRow is one dead letter. A source partition or offset that it lacks is -1.
type letterRow struct {
	letterPlace

	Time            time.Time `json:"time"`
	Pending         *bool     `json:"pending"`
	SourceTopic     string    `json:"source_topic"`
	SourcePartition int32     `json:"source_partition"`
	SourceOffset    int64     `json:"source_offset"`
	Group           string    `json:"group"`
	Key             string    `json:"key"`
	Cause           string    `json:"cause"`
}

// recordListing prints a table in pages, since aligning it needs all of its rows.
type recordListing struct {
	a    *app
	page [][]string
}

func (l *recordListing) add(d deadLetter, isPending *bool) error {
	r := letterRow{d.place(), d.Timestamp.UTC(), isPending, d.sourceTopic(), d.sourcePartition(), d.sourceOffset(), d.errorHeader("connector.name"), string(d.Key), d.cause()}
	if l.a.format == formatJSON {
		return printJSON(l.a.stdout, r)
	}
	pending, source := "?", "-"
	if isPending != nil {
		pending = strconv.FormatBool(*isPending)
	}
	if r.SourceTopic != "" {
		source = fmt.Sprintf("%s/%d/%d", letterCell(r.SourceTopic), r.SourcePartition, r.SourceOffset)
	}
	l.page = append(l.page, []string{d.place().String(), recordTime(r.Time), pending, source, letterCell(r.Group), letterCell(r.Key), letterCell(r.Cause)})
	if len(l.page) < letterPageRows {
		return nil
	}
	return l.flush()
}

func (l *recordListing) flush() error {
	page := l.page
	if l.page = nil; len(page) == 0 {
		return nil
	}
	return printTable(l.a, page, []string{"RECORD", "TIME", "PENDING", "SOURCE", "GROUP", "KEY", "CAUSE"}, slices.Clone)
}
