package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// unroutableError says why a dead letter has no source to return to, or no record to send.
type unroutableError string

func (e unroutableError) Error() string { return string(e) }

// errLacksRecord keeps a replay from sending an empty record in place of the one that has failed.
const errLacksRecord = unroutableError("the broker has written it without the record's key and value")

// replayChoiceError stops a replay until the operator has decided. Its text names the choices.
type replayChoiceError struct{ error }

func replayChoicef(format string, args ...any) error {
	return replayChoiceError{fmt.Errorf(format, args...)}
}

// replayPolicy is the cleanup.policy of a destination topic.
type replayPolicy int

const (
	replayPolicyHidden replayPolicy = iota // The policy cannot be read without the DESCRIBE_CONFIGS ACL.
	replayPolicyDelete
	replayPolicyCompact
)

// replayDestination is what a replay knows about a topic that it writes to.
type replayDestination struct {
	name       string
	partitions int // partitions is the number of partitions, or 0 if the topic does not exist.
	policy     replayPolicy
	readers    dlq.Readers

	// announced holds the groups for which announce has run. The key "" stands for untagged records.
	announced map[string]bool
	// isGrowthChecked reports whether checkGrowth has run for the topic.
	isGrowthChecked bool
	// latest tracks the latest record of the pending letters' keys. It is nil until a compacted topic is read.
	latest *dlq.Latest
	// caughtUpInChunk is the value of replay.chunk when latest last caught up with the topic.
	caughtUpInChunk int
}

// destination describes a topic, from the cache if possible. A missing topic is no error, but has no partitions.
func (r *replay) destination(ctx context.Context, topic string) (*replayDestination, error) {
	const maxCached = 10_000 // bounds the memory that invented topic names can take
	if d := r.destinations[topic]; d != nil {
		return d, nil
	}
	d := &replayDestination{name: topic, announced: make(map[string]bool)}
	switch t, err := query.ExistingTopic(ctx, door.Of(r.c.nc), topic); {
	case err == nil:
		d.policy, err = r.cleanupPolicy(ctx, topic)
		if err != nil {
			return nil, err
		}
		groups, err := r.findGroups(ctx)
		if err != nil {
			return nil, err
		}
		d.partitions = len(t.Partitions)
		d.readers = groups.ReadersOf(topic)
	case !errors.Is(err, kerr.UnknownTopicOrPartition):
		return nil, transport.DeniedTopic(err, kmsg.ACLOperationWrite, topic)
	}
	if len(r.destinations) >= maxCached {
		clear(r.destinations)
	}
	r.destinations[topic] = d
	return d, nil
}

func (r *replay) cleanupPolicy(ctx context.Context, topic string) (replayPolicy, error) {
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	switch configs, err := query.ConfigValues(ctx, door.Of(r.c.nc), transport.Target{}, kmsg.ConfigResourceTypeTopic, topic); {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		r.notef("Warning: cannot verify that topic %s is not compacted: missing DESCRIBE_CONFIGS ACL. If it is, a replay overwrites newer values.", topic)
		return replayPolicyHidden, nil
	case err != nil:
		return 0, fmt.Errorf("reading cleanup.policy of topic %q: %w", topic, err)
	case strings.Contains(strings.ToLower(configs["cleanup.policy"]), "compact"):
		return replayPolicyCompact, nil
	}
	return replayPolicyDelete, nil
}

// route decides where a letter goes, and for whom.
func (r *replay) route(ctx context.Context, l dlq.Letter) (to dlq.Route, _ error) {
	to.Topic = cmp.Or(r.opts.to, l.SourceTopic)
	switch {
	case !request.IsValidTopic(l.SourceTopic) || l.SourcePartition < 0:
		return to, unroutableError("its headers for the source topic and partition are missing or invalid")
	case l.IsDeadLetter() && l.LacksRecord():
		return to, errLacksRecord
	case l.SourceTopic == l.Topic || to.Topic == replayName(l.Topic):
		return to, unroutableError(fmt.Sprintf("its headers name %q as the source, which the replay itself reads", l.SourceTopic))
	}
	d, err := r.destination(ctx, to.Topic)
	if err != nil {
		return to, err
	}
	if d.partitions == 0 {
		return to, unroutableError(fmt.Sprintf("its source topic %q does not exist", d.name))
	}
	to.Partition, err = r.choosePartition(ctx, d, l)
	if err != nil {
		return to, err
	}
	isPresumedCompacted := d.policy == replayPolicyHidden && r.opts.allowCompacted
	if d.policy == replayPolicyCompact || isPresumedCompacted {
		err = r.checkCompacted(ctx, d, l)
	} else {
		to.Group, err = r.chooseGroup(d, l)
	}
	if err == nil {
		err = r.announce(ctx, d, to.Group)
	}
	if err == nil && l.IsFromBroker() && !r.hasWarnedOfHeaders {
		r.hasWarnedOfHeaders = true
		r.notef("Warning: Kafka does not copy a record's headers to the dead letters that it writes, so those records are replayed without their headers.")
	}
	return to, err
}

// choosePartition returns a letter's partition in d. By default, a record keeps its partition in its source topic,
// and is partitioned by key in any other.
func (r *replay) choosePartition(ctx context.Context, d *replayDestination, l dlq.Letter) (int32, error) {
	key := l.SourceKey()
	isSource := d.name == l.SourceTopic
	isByKey := r.opts.partitionByKey || (!isSource && !r.opts.keepPartitions)
	isMissing := int(l.SourcePartition) >= d.partitions
	keyMayHaveMoved := key != nil && d.partitions != 1
	switch {
	case isByKey && key != nil:
		return dlq.PartitionOf(key, d.partitions), nil
	case isByKey:
		return l.SourcePartition % int32(d.partitions), nil
	case isMissing && isSource:
		return 0, unroutableError(fmt.Sprintf("its source topic %q has no partition %d", d.name, l.SourcePartition))
	case isMissing:
		return 0, replayChoicef("topic %q has no partition %d; run the command without --keep-partitions", d.name, l.SourcePartition)
	case !keyMayHaveMoved, r.opts.keepPartitions, d.isGrowthChecked:
		return l.SourcePartition, nil
	}
	d.isGrowthChecked = true
	return l.SourcePartition, r.checkGrowth(ctx, d, l)
}

// checkGrowth fails if d has gained partitions, so that some keys now belong in another partition. It needs strong
// evidence, because with a custom partitioner the source partition is right.
func (r *replay) checkGrowth(ctx context.Context, d *replayDestination, first dlq.Letter) error {
	const sample = 10_000 // or the replay would read all dead letters once for each source topic
	placement := dlq.NewPlacement(d.partitions)
	read := 0
	if err := r.state.scan(ctx, first.Place(), func(l dlq.Letter) bool {
		read++
		if l.SourceTopic == d.name {
			placement.Add(l.SourceKey(), l.SourcePartition, l.SourceMillis())
		}
		return read < sample
	}); err != nil {
		return err
	}
	if placement.Growth() != dlq.NotGrown {
		placement.AddSample(ctx, door.Of(r.c.nc), d.name)
	}
	const moved = "so some keys now belong in another partition than the one that they came from"
	switch placement.Growth() {
	case dlq.Grown:
		return replayChoicef("topic %q has gained partitions, %s; add --partition-by-key to send them there, or --keep-partitions", d.name, moved)
	case dlq.GrownWithOtherHash:
		return replayChoicef("topic %q has gained partitions, %s; its writers do not use Java's hash, as --partition-by-key does; add --keep-partitions to replay anyway", d.name, moved)
	case dlq.MaybeGrown:
		r.notef("Warning: if all of its writers use Java's partitioner, topic %s has gained partitions, %s. Only --partition-by-key sends them there.", d.name, moved)
	}
	return nil
}

// checkCompacted returns nil if a letter may replace its original. The record is never tagged: compaction
// removes the original, so a group that passed over the replacement would not see the key at all.
func (r *replay) checkCompacted(ctx context.Context, d *replayDestination, l dlq.Letter) error {
	switch {
	case d.policy == replayPolicyHidden:
		return replayChoicef("--allow-compacted needs the DESCRIBE_CONFIGS ACL on topic %q", d.name)
	case d.name != l.SourceTopic:
		return replayChoicef("topic %q is compacted and is not the source, so nothing shows whether it has newer values; choose another topic for --to", d.name)
	case !r.opts.allowCompacted:
		return replayChoicef("topic %q is compacted, so a replay can overwrite newer values and revive deleted keys; stop its writers and add --allow-compacted, which replays only what is still the latest record of its key", d.name)
	case r.opts.group != "":
		return replayChoicef("topic %q is compacted, so the record replaces its original for every group; run the command without --group", d.name)
	case l.SourceKey() == nil || l.SourceOffset < 0:
		return recordRejectedError{fmt.Errorf("it needs a key and a source offset, since topic %q is compacted", d.name)}
	}
	if err := r.readLatest(ctx, d, l); err != nil {
		return err
	}
	if err := d.latest.Replace(l); err != nil {
		return recordRejectedError{err}
	}
	return nil
}

// readLatest reads a compacted topic once for as many pending letters as fit in memory. For each chunk of
// letters, it then reads what was written meanwhile.
func (r *replay) readLatest(ctx context.Context, d *replayDestination, first dlq.Letter) error {
	if d.latest == nil {
		r.notef("Reading compacted topic %s for the latest record of each key. Warning: a replay can still overwrite what a live writer writes meanwhile.", d.name)
	}
	if d.latest == nil || !d.latest.Watches(first.Key) {
		d.latest = dlq.NewLatest(door.Of(r.c.nc), d.name)
		d.caughtUpInChunk = 0
		d.latest.Watch(first.Key) // compaction may remove the letter before the scan
		watchKey := func(l dlq.Letter) bool {
			if l.SourceTopic != d.name {
				return true
			}
			return d.latest.Watch(l.Key)
		}
		if err := r.state.scan(ctx, first.Place(), watchKey); err != nil {
			return err
		}
		if err := d.latest.CatchUp(ctx); err != nil {
			return err
		}
	}
	if d.caughtUpInChunk == r.chunk {
		return nil
	}
	d.caughtUpInChunk = r.chunk
	return d.latest.CatchUp(ctx)
}
