package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/query"
	"github.com/ktxn/ktxn/internal/topicname"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/producer"
)

type replayOptions struct {
	changeFlags

	limit          uint64 // 0: none
	skip           map[letterPlace]bool
	skipUnroutable bool
	keepTimestamps bool
}

func (a *app) dlqReplayCommand() *cobra.Command {
	var opts replayOptions
	var skip []string
	cmd := &cobra.Command{
		Use:   "replay TOPIC",
		Short: "Send dead letters back to their source, exactly once",
		Long: `Send the pending dead letters in TOPIC back to the topic and partition that they came from.
Every group that reads that topic receives them again. The replay ends where TOPIC ended
when it began, and commits its position with the records, so it is safe to rerun.
The position is stored in a topic and a group, both named ktxn-replay-TOPIC.`,
		Args: cobra.MatchAll(cobra.ExactArgs(1), validTopicNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("limit") && opts.limit == 0 {
				return exitf(exitUsage, "--limit must be at least 1")
			}
			opts.skip = make(map[letterPlace]bool)
			for _, text := range skip {
				place, ok := parseLetterPlace(text)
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
	cmd.Flags().Uint64Var(&opts.limit, "limit", 0, "stop after replaying this many dead letters")
	cmd.Flags().StringSliceVar(&skip, "skip", nil, "never replay these dead letters, as PARTITION:OFFSET,...")
	cmd.Flags().BoolVar(&opts.skipUnroutable, "skip-unroutable", false, "never replay the dead letters whose source is unknown or gone")
	cmd.Flags().BoolVar(&opts.keepTimestamps, "keep-timestamps", false, "give the records their original timestamps instead of the current time")
	return cmd
}

// replayResult counts what a run has committed.
type replayResult struct {
	Topic    string           `json:"topic"`
	DryRun   bool             `json:"dry_run"`
	Replayed uint64           `json:"replayed"`
	Skipped  uint64           `json:"skipped"`
	BySource map[string]int64 `json:"by_source_topic"`
}

// replay is one run of dlq replay.
type replay struct {
	a     *app
	c     *cluster
	opts  replayOptions
	state *replayState
	out   *producer.Producer // nil in a dry run
	step  func()             // advances the progress bar by one offset

	sources map[string]int // partition counts; 0 for a missing topic
	result  replayResult
}

func (a *app) replayDeadLetters(ctx context.Context, c *cluster, topic string, opts replayOptions) error {
	state, err := readReplayState(ctx, c, topic)
	if err != nil {
		return err
	}
	for place := range opts.skip {
		if all := state.letters.Partitions; int(place.Partition) >= len(all) || place.Offset >= all[place.Partition].End {
			return exitf(exitUsage, "--skip: topic %q has no dead letter at %s", topic, place)
		}
	}
	r := &replay{a: a, c: c, opts: opts, state: state, sources: make(map[string]int)}
	r.result = replayResult{Topic: topic, DryRun: opts.dryRun, BySource: make(map[string]int64)}
	if !opts.dryRun && state.remaining() > 0 {
		if r.out, err = newReplayProducer(c, topic); err != nil {
			return err
		}
		defer r.out.Close(ctx)
		if err := r.takeOver(ctx); err != nil {
			return err
		}
	}
	a.noteUnreachableLetters(r.state)
	a.withProgress("replaying", int(r.state.remaining()), func(step func()) {
		r.step = step
		err = r.run(ctx)
	})
	if errors.Is(err, errReplayLimit) {
		a.notef("Stopped at --limit; more dead letters are pending.")
		err = nil
	}
	if printErr := r.printResult(); err == nil {
		err = printErr
	}
	return err
}

var (
	errReplayLimit  = errors.New("the limit is reached")
	errListedInSkip = errors.New("it is listed in --skip")
)

// replayStep is a dead letter to send, or to skip if there is a reason.
type replayStep struct {
	deadLetter

	skipReason error
}

func (r *replay) run(ctx context.Context) error {
	for i := range r.state.letters.Partitions {
		partition := int32(i)
		if err := r.state.letters.Read(ctx, partition, r.state.next(partition), func(records []*kgo.Record, next int64) error {
			steps, stop := r.plan(ctx, records)
			if stop != nil {
				next = records[len(steps)].Offset
			}
			if err := r.commitSteps(ctx, partition, steps, next); err != nil {
				return err
			}
			return stop
		}); err != nil {
			return err
		}
	}
	return nil
}

// plan returns a step for each record, up to the first one at which the replay has to stop.
func (r *replay) plan(ctx context.Context, records []*kgo.Record) (steps []replayStep, stop error) {
	replayed := r.result.Replayed
	for _, record := range records {
		step := replayStep{deadLetter: deadLetter{record}}
		if r.opts.limit > 0 && replayed == r.opts.limit {
			return steps, errReplayLimit
		}
		isListed := r.opts.skip[step.place()]
		err := errListedInSkip
		if !isListed {
			err = r.checkRoute(ctx, step.deadLetter)
		}
		switch _, isUnroutable := errors.AsType[unroutableError](err); {
		case err == nil:
			replayed++
		case isListed, isUnroutable && r.opts.skipUnroutable:
			step.skipReason = err
		case isUnroutable:
			return steps, fmt.Errorf("%w, or --skip-unroutable for all without a source", cannotReplay(step.deadLetter, err))
		case isRecordRejection(err):
			return steps, cannotReplay(step.deadLetter, err)
		default:
			return steps, explainReplayFailure(err)
		}
		steps = append(steps, step)
	}
	return steps, nil
}

// unroutableError says why a dead letter has no source to return to.
type unroutableError string

func (e unroutableError) Error() string { return string(e) }

// maxCachedSources bounds the memory that invented topic names can take.
const maxCachedSources = 10_000

func (r *replay) checkRoute(ctx context.Context, d deadLetter) error {
	topic, partition := d.sourceTopic(), d.sourcePartition()
	switch {
	case !topicname.IsValid(topic) || partition < 0:
		return unroutableError("its headers " + errorHeaderPrefix + "topic and " + errorHeaderPrefix + "partition are missing or invalid")
	case topic == d.Topic || topic == replayName(d.Topic):
		return unroutableError(fmt.Sprintf("its headers name %q as the source, which the replay itself reads", topic))
	}
	partitions, isCached := r.sources[topic]
	if !isCached {
		switch t, err := query.ExistingTopic(ctx, door.Of(r.c.nc), topic); {
		case err == nil:
			partitions = len(t.Partitions)
		case !errors.Is(err, kerr.UnknownTopicOrPartition):
			return transport.DeniedTopic(err, kmsg.ACLOperationWrite, topic)
		}
		if len(r.sources) >= maxCachedSources {
			clear(r.sources)
		}
		r.sources[topic] = partitions
	}
	switch {
	case partitions == 0:
		return unroutableError(fmt.Sprintf("its source topic %q does not exist", topic))
	case int(partition) >= partitions:
		return unroutableError(fmt.Sprintf("its source topic %q has no partition %d", topic, partition))
	}
	return nil
}

func cannotReplay(d deadLetter, cause error) error {
	return fmt.Errorf("cannot replay dead letter %s of topic %q: %s; fix that and run the command again, or add --skip %[1]s", d.place(), d.Topic, txnErrorText(cause))
}

func (r *replay) printResult() error {
	if r.a.format == formatJSON {
		return printJSON(r.a.stdout, r.result)
	}
	replayed, skipped := "Replayed", "skipped"
	if r.opts.dryRun {
		replayed, skipped = "Would replay", "skip"
	}
	text := fmt.Appendf(nil, "%s %d and %s %d dead letters.\n", replayed, r.result.Replayed, skipped, r.result.Skipped)
	for _, topic := range slices.Sorted(maps.Keys(r.result.BySource)) {
		text = fmt.Appendf(text, "  %d to %s\n", r.result.BySource[topic], topic)
	}
	_, err := r.a.stdout.Write(text)
	return err
}
