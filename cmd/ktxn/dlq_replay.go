package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/producer"
)

// replayOptions holds the flags of dlq replay. Their help texts are in dlqReplayCommand.
type replayOptions struct {
	changeFlags

	limit          uint64 // limit is the most dead letters to replay, or 0 for no limit.
	skip           map[dlq.Place]bool
	skipUnroutable bool
	keepTimestamps bool

	to             string // to is the destination topic. If it is empty, each record returns to its source.
	group          string // group is the group to tag the records for, instead of the one that failed to process them.
	from           string // from, if set, is the group whose stranded letters are sent again.
	allGroups      bool
	reassign       bool
	allowCompacted bool
	partitionByKey bool
	keepPartitions bool
}

func (a *app) dlqReplayCommand() *cobra.Command {
	var opts replayOptions
	var skip []string
	cmd := &cobra.Command{
		Use:   "replay TOPIC",
		Short: "Send dead letters back to their source, exactly once",
		Long: `Send the pending dead letters in TOPIC back to where they came from.

Each record is tagged with the group that failed to process it. In other groups,
ktxn's loops, sinks and share consumers pass over it, and other clients do not.
So if other groups read the topic, the replay prompts, or needs --yes. It does
the same if the records get no tag, or the topic may be compacted.

If a new group has replaced that group, add --group NEW --reassign --from OLD.
That also sends again what earlier replays have tagged for the old group, if its
offsets prove that it has not consumed those records.

The replay ends where TOPIC ended when it began, and commits its position with
the records, so it is safe to rerun. The position is stored in a topic and a
group, both named ktxn-replay-TOPIC.`,
		Args: cobra.MatchAll(cobra.ExactArgs(1), validTopicNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := opts.validate(cmd, args[0]); err != nil {
				return err
			}
			opts.skip = make(map[dlq.Place]bool)
			for _, text := range skip {
				place, ok := dlq.ParsePlace(text)
				if !ok {
					return exitf(exitUsage, "--skip: %q is not of the form PARTITION:OFFSET", text)
				}
				opts.skip[place] = true
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			return a.replayDeadLetters(cmd.Context(), c, args[0], opts)
		},
	}
	opts.addDryRun(cmd)
	opts.addYes(cmd)
	cmd.Flags().Uint64Var(&opts.limit, "limit", 0, "stop after replaying this many dead letters")
	cmd.Flags().StringSliceVar(&skip, "skip", nil, "never replay these dead letters, as PARTITION:OFFSET,...")
	cmd.Flags().BoolVar(&opts.skipUnroutable, "skip-unroutable", false, "never replay the dead letters whose source is unknown or gone, or that lack their record")
	cmd.Flags().BoolVar(&opts.keepTimestamps, "keep-timestamps", false, "give the records their original timestamps instead of the current time")
	cmd.Flags().StringVar(&opts.to, "to", "", "send the records to this `topic` instead of their source")
	cmd.Flags().StringVar(&opts.group, "group", "", "tag the records for this `group`, which must read the destination")
	cmd.Flags().BoolVar(&opts.reassign, "reassign", false, "give --group the dead letters of other groups too, and those already replayed for a stopped group")
	cmd.Flags().StringVar(&opts.from, "from", "", "with --reassign, send again what was replayed for this `group`")
	cmd.Flags().BoolVar(&opts.allGroups, "all-groups", false, "add no tag, so that every group processes the records")
	cmd.Flags().BoolVar(&opts.allowCompacted, "allow-compacted", false, "replay into a compacted topic, skipping keys that have changed")
	cmd.Flags().BoolVar(&opts.partitionByKey, "partition-by-key", false, "choose each partition by the key, as Java and franz-go do")
	cmd.Flags().BoolVar(&opts.keepPartitions, "keep-partitions", false, "use each record's source partition, wherever its key belongs now")
	return cmd
}

func (o *replayOptions) validate(cmd *cobra.Command, topic string) error {
	switch {
	case cmd.Flags().Changed("limit") && o.limit == 0:
		return exitf(exitUsage, "--limit must be at least 1")
	case o.group != "" && o.allGroups:
		return exitf(exitUsage, "use either --group or --all-groups")
	case o.group == "" && o.reassign:
		return exitf(exitUsage, "--reassign needs --group")
	case o.from != "" && !o.reassign:
		return exitf(exitUsage, "--from needs --group and --reassign")
	case o.partitionByKey && o.keepPartitions:
		return exitf(exitUsage, "use either --partition-by-key or --keep-partitions")
	case o.to != "" && !request.IsValidTopic(o.to):
		return exitf(exitUsage, "--to: %q is not a valid topic name", o.to)
	case o.to == topic || o.to == replayName(topic):
		return exitf(exitUsage, "--to must not be %q, which the replay itself reads", o.to)
	}
	return rejectEmptyFlags(cmd, "to", "group", "from")
}

// replayResult counts what a run has committed.
type replayResult struct {
	Topic    string           `json:"topic"`
	DryRun   bool             `json:"dry_run"`
	Replayed uint64           `json:"replayed"`
	Skipped  uint64           `json:"skipped"`
	BySource map[string]int64 `json:"by_source_topic"`
	To       string           `json:"to,omitzero"`
	// NotLetters counts the skipped records that are not dead letters.
	NotLetters uint64 `json:"not_dead_letters,omitzero"`
	// Again counts the replayed dead letters that an earlier replay had tagged for another group.
	Again uint64 `json:"replayed_again,omitzero"`
}

// replay is one run of dlq replay.
type replay struct {
	a     *app
	c     *cluster
	opts  replayOptions
	state *replayState
	out   *producer.Producer // out is nil in a dry run, and if there is nothing to send.
	step  func()             // step advances the progress bar by one offset.

	// groups holds the cluster's groups. It is nil until findGroups is first called.
	groups *dlq.Groups
	// destinations caches what is known about each destination topic, by name.
	destinations map[string]*replayDestination
	// chunk numbers the fetch of dead letters that is being planned, starting at 1.
	chunk int
	// sent remembers the records that this run sends, to detect a second letter for the same record and group.
	sent    dlq.Sent
	sources sourceRecords
	result  replayResult

	// These flags limit two warnings to once per run.
	hasWarnedOfHeaders bool
	hasWarnedOfOrigins bool
}

func (a *app) replayDeadLetters(ctx context.Context, c *cluster, topic string, opts replayOptions) error {
	state, err := readReplayState(ctx, c, topic)
	if err != nil {
		return err
	}
	r := &replay{a: a, c: c, opts: opts, state: state, destinations: make(map[string]*replayDestination)}
	r.result = replayResult{Topic: topic, DryRun: opts.dryRun, BySource: make(map[string]int64), To: opts.to}
	if err := r.checkArguments(ctx); err != nil {
		return err
	}
	mayHaveWork := state.remaining() > 0 || r.sendsAgain()
	if !opts.dryRun && mayHaveWork {
		r.out, err = newReplayProducer(c, topic)
		if err != nil {
			return err
		}
		defer r.out.Close(ctx)
		if err := r.takeOver(ctx); err != nil {
			return err
		}
	}
	a.noteUnreachableLetters(r.state)
	if err := r.warnOfUnknownFrom(ctx); err != nil {
		return err
	}
	if r.sendsAgain() { // first, since these letters are older than the pending ones
		err = r.sendStrandedAgain(ctx)
	}
	if err == nil {
		a.withProgress("replaying", int(r.state.remaining()), func(step func()) {
			r.step = step
			err = r.run(ctx)
		})
	}
	if errors.Is(err, errReplayLimit) {
		a.notef("Stopped at --limit; more dead letters are pending.")
		err = nil
	}
	if printErr := r.printResult(); err == nil {
		err = printErr
	}
	return err
}

// checkArguments rejects a wrong topic or offset before anything is created.
func (r *replay) checkArguments(ctx context.Context) error {
	letters := r.state.letters
	for place := range r.opts.skip {
		hasPartition := int(place.Partition) < len(letters.Partitions)
		if !hasPartition || place.Offset >= letters.Partitions[place.Partition].End {
			return exitf(exitUsage, "--skip: topic %q has no dead letter at %s", letters.Name, place)
		}
	}
	if r.opts.to != "" {
		d, err := r.destination(ctx, r.opts.to)
		if err != nil {
			return err
		}
		if d.partitions == 0 {
			return exitf(exitUsage, "--to: topic %q does not exist", r.opts.to)
		}
	}
	if len(r.state.positions) > 0 { // an earlier replay has accepted the topic
		return nil
	}
	return r.checkHasDeadLetters(ctx)
}

// checkHasDeadLetters fails if the topic has pending records, but none of them is a dead letter.
func (r *replay) checkHasDeadLetters(ctx context.Context) error {
	const many = 100_000
	letters := r.state.letters
	read := 0
	isFound := false
	err := r.state.scan(ctx, dlq.Place{}, func(l dlq.Letter) bool {
		read++
		if read == many {
			r.notef("The first %d records of %s are not dead letters; reading the rest.", many, letters.Name)
		}
		isFound = l.IsDeadLetter()
		return !isFound
	})
	if err == nil && read > 0 && !isFound {
		return fmt.Errorf("topic %q has %s, but no %s; check the topic's name, and for Connect, %s", letters.Name, countOf(read, "record"), dlqKnownLetters, dlqConnectSetting)
	}
	return err
}

const (
	dlqKnownLetters = "dead letters with the headers of ktxn, Kafka Connect, Spring Kafka or a broker"
	// dlqConnectSetting is false by default, and Connect's dead letters then look like any other record.
	dlqConnectSetting = "errors.deadletterqueue.context.headers.enable"
	// dlqCopySetting is false by default, and a broker's dead letters then have no key and no value.
	dlqCopySetting = "errors.deadletterqueue.copy.record.enable"
)

// notef erases the progress bar before it writes a note.
func (r *replay) notef(format string, args ...any) {
	if isTerminal(r.a.stderr) {
		fmt.Fprint(r.a.stderr, "\r\x1b[K")
	}
	r.a.notef(format, args...)
}

func (r *replay) printResult() error {
	if r.a.format == formatJSON {
		return printJSON(r.a.stdout, r.result)
	}
	replayed, skipped := "Replayed", "skipped"
	if r.opts.dryRun {
		replayed, skipped = "Would replay", "skip"
	}
	text := fmt.Appendf(nil, "%s %d and %s %d dead letters.\n", replayed, r.result.Replayed, skipped, r.result.Skipped-r.result.NotLetters)
	for _, topic := range slices.Sorted(maps.Keys(r.result.BySource)) {
		if n := r.result.BySource[topic]; r.opts.to == "" {
			text = fmt.Appendf(text, "  %d to %s\n", n, topic)
		} else {
			text = fmt.Appendf(text, "  %d to %s, from %s\n", n, r.opts.to, topic)
		}
	}
	if n := r.result.Again; n > 0 {
		text = fmt.Appendf(text, "Included: %s that an earlier replay had tagged for another group.\n", countOf(int(n), "dead letter"))
	}
	if n := r.result.NotLetters; n > 0 {
		text = fmt.Appendf(text, "Not counted: %s other than dead letters.\n", countOf(int(n), "record"))
	}
	_, err := r.a.stdout.Write(text)
	return err
}
