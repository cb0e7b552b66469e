package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

// Limits on what a listing keeps in memory.
const (
	maxCauses       = 1000
	maxCauseBytes   = 1000
	maxCauseSources = 20
	letterPageRows  = 1000
	letterCellBytes = 160 // of a header in a table
)

type dlqListFlags struct{ records, pending, stranded bool }

func (a *app) dlqListCommand() *cobra.Command {
	var flags dlqListFlags
	cmd := &cobra.Command{
		Use:   "list TOPIC",
		Short: "List dead letters by cause",
		Long: `List the committed dead letters in TOPIC, grouped by cause. Causes that differ
only in numbers or IDs share a row. A dead letter is pending until a replay has
sent or skipped it. The headers of ktxn, Kafka Connect, Spring Kafka and Kafka's
brokers are understood.`,
		Args: cobra.MatchAll(cobra.ExactArgs(1), validTopicNames),
		RunE: func(cmd *cobra.Command, args []string) error { return a.listDeadLetters(cmd.Context(), args[0], flags) },
	}
	cmd.Flags().BoolVar(&flags.records, "records", false, "list each dead letter")
	cmd.Flags().BoolVar(&flags.pending, "pending", false, "list only the dead letters that no replay has sent or skipped")
	cmd.Flags().BoolVar(&flags.stranded, "stranded", false, "list only the dead letters that were replayed for a group that has stopped before it got them")
	return cmd
}

// letterListing prints dead letters. isPending is nil if the replay's position is unknown.
type letterListing interface {
	add(d dlq.Letter, isPending *bool) error
	flush() error
}

func (a *app) listDeadLetters(ctx context.Context, topic string, flags dlqListFlags) error {
	if flags.pending && flags.stranded {
		return exitf(exitUsage, "use either --pending or --stranded")
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	state, err := readReplayState(ctx, c, topic)
	needsPositions := flags.pending || flags.stranded
	if !needsPositions && isDLQDenial(err) {
		denied := err
		state = new(replayState) // without positions
		state.letters, err = query.TakeSnapshot(ctx, door.Of(c.nc), topic)
		if err == nil {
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
	var only map[dlq.Place]bool
	if flags.stranded {
		only, err = a.findStrandedLetters(ctx, c, state)
		if err != nil {
			return err
		}
	}
	counts, err := feedLetterListing(ctx, listing, state, flags.pending, only)
	if err != nil {
		return err
	}
	switch passed := counts.listed - counts.pending; {
	case flags.stranded:
		a.notef("Dead letters: %d stranded.", counts.listed)
	case state.positions == nil:
		a.notef("Dead letters: %d listed.", counts.listed)
	case passed == 0:
		a.notef("Dead letters: %d listed, %d pending.", counts.listed, counts.pending)
	default: // the position does not tell the two apart
		a.notef("Dead letters: %d listed, %d pending, %d either skipped or replayed.", counts.listed, counts.pending, passed)
	}
	if counts.withoutRecord > 0 {
		a.notef("Cannot be replayed: %s that a broker has written without the record. Brokers copy it only if the group has %s=true.", countOf(counts.withoutRecord, "dead letter"), dlqCopySetting)
	}
	if counts.notLetters > 0 {
		a.notef("Not listed: %s other than %s. Connect adds headers only with %s=true.", countOf(counts.notLetters, "record"), dlqKnownLetters, dlqConnectSetting)
	}
	a.noteUnreachableLetters(state)
	return nil
}

type letterCounts struct{ listed, pending, withoutRecord, notLetters int }

// feedLetterListing reads the dead letters, adds them to listing and flushes it. If only is not nil, the letters
// at other places are left out.
func feedLetterListing(ctx context.Context, listing letterListing, state *replayState, onlyPending bool, only map[dlq.Place]bool) (counts letterCounts, _ error) {
	for i, p := range state.letters.Partitions {
		from := p.Start
		position := state.next(int32(i))
		if onlyPending {
			from = position
		}
		if err := state.letters.Read(ctx, int32(i), from, func(records []*kgo.Record, _ int64) error {
			for _, r := range records {
				letter := dlq.Parse(r)
				if only != nil && !only[letter.Place()] {
					continue
				}
				if letter.LacksRecord() {
					counts.withoutRecord++
				}
				if !letter.IsDeadLetter() {
					counts.notLetters++
					continue
				}
				var isPending *bool
				if state.positions != nil {
					isPending = new(r.Offset >= position)
				}
				counts.listed++
				if r.Offset >= position {
					counts.pending++
				}
				if err := listing.add(letter, isPending); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			return counts, err
		}
	}
	return counts, listing.flush()
}

// causeRow summarizes the dead letters with one cause.
type causeRow struct {
	Cause        string    `json:"cause"` // Cause is the text of the letter at Example.
	Count        int64     `json:"count"`
	Pending      *int64    `json:"pending"`
	SourceTopics []string  `json:"source_topics"`
	First        time.Time `json:"first"`
	Last         time.Time `json:"last"`
	Example      dlq.Place `json:"example"`
}

// causeListing prints one row for each cause.
type causeListing struct {
	a      *app
	causes map[string]*causeRow // The key of causes is the causePattern.
}

// variableText matches a UUID, or a run of words with digits, such as 17, -1.5s, 10.0.0.1:80 or 0xc01f.
var variableText = regexp.MustCompile(`[[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|-?\w*\d\w*([.:-]\w*\d\w*)*`)

// causePattern is equal for causes that differ only in numbers and IDs. It has no digit.
func causePattern(cause string) string { return variableText.ReplaceAllLiteralString(cause, "#") }

func (l *causeListing) add(d dlq.Letter, isPending *bool) error {
	cause := clipHeader(d.Cause(), maxCauseBytes)
	at := d.Timestamp.UTC()
	pattern := causePattern(cause)
	if l.causes[pattern] == nil && len(l.causes) >= maxCauses {
		cause = "(other causes)"
		pattern = "0" // no real pattern has a digit
	}
	row := l.causes[pattern]
	if row == nil {
		row = &causeRow{Cause: cause, SourceTopics: []string{}, First: at, Last: at, Example: d.Place()}
		if isPending != nil {
			row.Pending = new(int64)
		}
		l.causes[pattern] = row
	}
	row.Count++
	if isPending != nil && *isPending {
		*row.Pending++
	}
	if at.Before(row.First) {
		row.First = at
	}
	if at.After(row.Last) {
		row.Last = at
	}
	source := clipHeader(d.SourceTopic, request.MaxTopicLen)
	i, found := slices.BinarySearch(row.SourceTopics, source)
	isNewSource := !found && source != ""
	if isNewSource && len(row.SourceTopics) < maxCauseSources {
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
	now := time.Now()
	return printTable(l.a, rows, []string{"COUNT", "PENDING", "CAUSE", "SOURCE", "OLDEST", "NEWEST", "EXAMPLE"}, func(r *causeRow) []string {
		pending := "?"
		if r.Pending != nil {
			pending = strconv.FormatInt(*r.Pending, 10)
		}
		return []string{
			strconv.FormatInt(r.Count, 10), pending, letterCell(r.Cause), letterCell(strings.Join(r.SourceTopics, ",")),
			letterAge(now.Sub(r.First)), letterAge(now.Sub(r.Last)), r.Example.String(),
		}
	})
}

func letterCell(text string) string { return cmp.Or(clipHeader(text, letterCellBytes), "-") }

// clipHeader shortens text from a header to about limit bytes.
func clipHeader(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit], "") + "..."
}

// letterAge formats an age in one unit. Timestamps would leave a table no room for the cause.
func letterAge(age time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case age >= 2*day:
		return fmt.Sprintf("%dd", age/day)
	case age >= 2*time.Hour:
		return fmt.Sprintf("%dh", age/time.Hour)
	case age >= 2*time.Minute:
		return fmt.Sprintf("%dm", age/time.Minute)
	}
	return fmt.Sprintf("%ds", max(0, age)/time.Second)
}

// letterRow is one dead letter. A source partition or offset that it lacks is -1.
type letterRow struct {
	dlq.Place

	Time            time.Time `json:"time"`
	Pending         *bool     `json:"pending"`
	SourceTopic     string    `json:"source_topic"`
	SourcePartition int32     `json:"source_partition"`
	SourceOffset    int64     `json:"source_offset"`
	Group           string    `json:"group"`
	Key             string    `json:"key"`
	Cause           string    `json:"cause"`
	LacksRecord     bool      `json:"lacks_record,omitzero"`
}

// recordListing prints a table in pages, since aligning it needs all of its rows.
type recordListing struct {
	a    *app
	page [][]string
}

func (l *recordListing) add(d dlq.Letter, isPending *bool) error {
	r := letterRow{
		Place:           d.Place(),
		Time:            d.Timestamp.UTC(),
		Pending:         isPending,
		SourceTopic:     d.SourceTopic,
		SourcePartition: d.SourcePartition,
		SourceOffset:    d.SourceOffset,
		Group:           cmp.Or(d.Group, d.Connector()),
		Key:             string(d.Key),
		Cause:           d.Cause(),
		LacksRecord:     d.LacksRecord(),
	}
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
	l.page = append(l.page, []string{d.Place().String(), pending, letterCell(r.Cause), letterAge(time.Since(r.Time)), letterCell(r.Key), letterCell(r.Group), source})
	if len(l.page) < letterPageRows {
		return nil
	}
	return l.flush()
}

func (l *recordListing) flush() error {
	page := l.page
	l.page = nil
	if len(page) == 0 {
		return nil
	}
	return printTable(l.a, page, []string{"RECORD", "PENDING", "CAUSE", "AGE", "KEY", "GROUP", "SOURCE"}, slices.Clone)
}
